//! Checks the routes against the table of operations.

use revoq_api::AdminAction;

use super::*;

const WITHOUT_ROUTE: &[(AdminAction, &str)] = &[
    (AdminAction::FinalizeUpgrade, "ends the possibility of a rollback, so `revoqctl` confirms it"),
    (AdminAction::CheckUpgrade, "the REST API refuses a field that it does not know"),
    (AdminAction::AcceptClock, "acts on one replica, and a load balancer may select any"),
    (AdminAction::Restore, "acts on one replica, and a load balancer may select any"),
    (AdminAction::RecoverMessages, "discards data, so `revoqctl` first shows the loss and confirms it"),
    (AdminAction::TakeSegments, "continues a directory that `revoqctl` maintains"),
    (AdminAction::ExportConfiguration, "`revoqctl` writes the file, and each object has a route"),
    (AdminAction::ApplyConfiguration, "`revoqctl` reads the file, and each object has a route"),
    (AdminAction::ShowPasswordSalt, "a REST client sends the password, and the replica derives its verifier"),
    (AdminAction::SignIn, "a console session must belong to a certificate, not to an API token"),
    (AdminAction::ExplainFirstUse, "a certificate without a record is not a resource"),
    (AdminAction::OpenCluster, "a restored cluster rejects API tokens until it is open"),
    (AdminAction::Replay, "a restored cluster rejects API tokens until the replay has finished"),
];

#[test]
fn every_operation_has_its_declared_route_or_a_reason() {
    let document = serde_json::to_value(routes().into_openapi()).expect("JSON");
    for action in AdminAction::ALL {
        let is_excepted = WITHOUT_ROUTE.iter().any(|(excepted, _)| excepted == action);
        assert_eq!(action.route().is_none(), is_excepted, "{action}");
        let Some(route) = action.route() else { continue };
        let operation = &document["paths"][route.path][route.method.to_lowercase()];
        assert!(operation.is_object(), "{action}: {route:?} is not served");
        let mut parameters = operation["parameters"].as_array().into_iter().flatten();
        assert_eq!(parameters.any(|one| one["name"] == "dry_run"), action.has_dry_run(), "{action}");
    }
}

#[test]
fn a_value_of_the_wrong_type_is_not_repeated() {
    for body in [r#""777, expected 777""#, "[777]", "[777.5]"] {
        let rejection = axum::Json::<Vec<String>>::from_bytes(body.as_bytes()).expect_err(body);
        let problem = serde_json::to_string(&Problem::from(rejection)).expect("JSON");
        assert!(problem.contains("(hidden), expected a") && !problem.contains("777"), "{problem}");
    }
}
