//! The table of operations.

/// Passes the table of operations to a macro.
///
/// The table generates [`AdminAction`](crate::AdminAction), the trait [`Operations`](crate::Operations), the
/// dispatch to its handlers, and the gRPC services. In each service, unary methods come before streams.
///
/// ```text
/// rpc METHOD as ACTION(REQUEST) -> RESPONSE
///     [ROLE, SCOPE(FIELD), HTTP_METHOD "PATH"] dry_run;
/// ```
///
/// - `ROLE` is the lowest role that may call the operation, or `Anyone`.
/// - `SCOPE` is a [`Scope`](crate::Scope). If the tenant in the request's `FIELD` is empty, it defaults to the
///   scope of the call, or else to `default`: see [`needs_tenant`](crate::AdminAction::needs_tenant).
/// - `PATH` is the REST route, below `/api/v1`. A test lists the operations without a route.
/// - `dry_run` marks an operation that can report its effect without a change.
#[macro_export]
macro_rules! for_each_operation {
    ($generate:ident) => {
        $generate! {
            Cluster {
                rpc Status as ShowCluster(ClusterStatusRequest) -> ClusterStatusResponse
                    [Auditor, Infrastructure, GET "/status"];
                rpc Root as ClusterRoot(ClusterRootRequest) -> ClusterRootResponse
                    [Anyone, Visible, GET "/root"];
                rpc CreateJoinToken as CreateJoinToken(CreateJoinTokenRequest) -> CreateJoinTokenResponse
                    [Administrator, Cluster, POST "/join-tokens"];
                rpc RemoveNode as RemoveNode(RemoveNodeRequest) -> ChangeResponse
                    [Administrator, Cluster, DELETE "/nodes/{node}"];
                rpc AcceptClock as AcceptClock(AcceptClockRequest) -> AcceptClockResponse
                    [Administrator, Cluster] dry_run;
                rpc Resize as Resize(ResizeRequest) -> ChangeResponse
                    [Administrator, Cluster, PUT "/replicas"];
                rpc Restore as Restore(RestoreRequest) -> RestoreResponse
                    [Administrator, Cluster];
                rpc RecoverMessages as RecoverMessages(RecoverMessagesRequest) -> RecoverMessagesResponse
                    [Administrator, Cluster] dry_run;
            }
            Restores {
                rpc Open as OpenCluster(OpenClusterRequest) -> OpenClusterResponse
                    [Administrator, Cluster] dry_run;
                rpc ConfirmIssuers as ConfirmIssuers(AuthorityName) -> ChangeResponse
                    [Administrator, Tenant(tenant), POST "/authorities/{name}/confirm-issuers"];
            }
            Upgrades {
                rpc Finalize as FinalizeUpgrade(FinalizeUpgradeRequest) -> ChangeResponse
                    [Administrator, Cluster];
                rpc Check as CheckUpgrade(CheckUpgradeRequest) -> CheckUpgradeResponse
                    [Auditor, Visible];
            }
            Keys {
                rpc Show as ShowKeys(ShowKeysRequest) -> ShowKeysResponse
                    [Auditor, Cluster, GET "/keys"];
                rpc Rotate as RotateKey(RotateKeyRequest) -> ChangeResponse
                    [Administrator, Cluster, POST "/keys/rotate"];
            }
            ClusterAuthority {
                rpc Show as ShowClusterAuthority(ShowClusterAuthorityRequest) -> ClusterAuthorityStatus
                    [Auditor, Cluster, GET "/cluster-authority"];
                rpc Renew as RenewClusterAuthority(RenewClusterAuthorityRequest) -> ClusterAuthorityStatus
                    [Administrator, Cluster, POST "/cluster-authority/renew"];
                rpc Retire as RetireClusterAuthority(RetireClusterAuthorityRequest) -> ClusterAuthorityStatus
                    [Administrator, Cluster, POST "/cluster-authority/retire"];
            }
            Archiving {
                rpc Show as ShowArchive(ShowArchiveRequest) -> ArchiveStatus
                    [Auditor, Cluster, GET "/status"];
                rpc Wait as WaitArchived(WaitArchivedRequest) -> WaitArchivedResponse
                    [Auditor, Visible, GET "/archived/{revision}"];
            }
            Nodes {
                rpc Drain as DrainNode(DrainNodeRequest) -> DrainNodeResponse
                    [Administrator, Cluster, PUT "/nodes/{node}/drain"];
                rpc Undrain as UndrainNode(UndrainNodeRequest) -> DrainNodeResponse
                    [Administrator, Cluster, DELETE "/nodes/{node}/drain"];
                rpc DeclareDead as DeclareNodeDead(DeclareDeadRequest) -> DeclareDeadResponse
                    [Administrator, Cluster, POST "/nodes/{node}/declare-dead"] dry_run;
                rpc Rebalance as Rebalance(RebalanceRequest) -> RebalanceResponse
                    [Administrator, Cluster, POST "/rebalance"] dry_run;
            }
            Administrators {
                rpc Issue as IssueAdministrator(IssueAdministratorRequest) -> IssueAdministratorResponse
                    [Administrator, Tenant(within), POST "/administrators"];
                rpc Reissue as ReissueAdministrator(ReissueAdministratorRequest) -> IssueAdministratorResponse
                    [Administrator, Visible, POST "/administrators/{name}/reissue"];
                rpc List as ListAdministrators(ListAdministratorsRequest) -> ListAdministratorsResponse
                    [Auditor, Visible, GET "/administrators"];
                rpc Remove as RemoveAdministrator(RemoveAdministratorRequest) -> ChangeResponse
                    [Administrator, Visible, DELETE "/access/{name}"];
                rpc CreateAccess as CreateAccess(CreateAccessRequest) -> CreateAccessResponse
                    [Administrator, Tenant(tenant), POST "/access"];
                rpc SignIn as SignIn(SignInRequest) -> SignInResponse
                    [Auditor, Visible];
            }
            SsoProviders {
                rpc Configure as ConfigureSso(ConfigureSsoRequest) -> ChangeResponse
                    [Administrator, Cluster, PUT "/sso"];
                rpc Show as ShowSso(SsoRequest) -> SsoProvider
                    [Auditor, Cluster, GET "/sso"];
                rpc Remove as RemoveSso(SsoRequest) -> ChangeResponse
                    [Administrator, Cluster, DELETE "/sso"];
            }
            SsoMappings {
                rpc Create as MapSsoGroup(SsoMapping) -> ChangeResponse
                    [Administrator, Tenant(tenant), PUT "/sso-mappings/{group}"];
                rpc List as ListSsoMappings(SsoRequest) -> ListSsoMappingsResponse
                    [Auditor, Visible, GET "/sso-mappings"];
                rpc Remove as UnmapSsoGroup(SsoGroup) -> ChangeResponse
                    [Administrator, Tenant(tenant), DELETE "/sso-mappings/{group}"];
            }
            SsoSessions {
                rpc List as ListSsoSessions(SsoRequest) -> ListSsoSessionsResponse
                    [Auditor, Visible, GET "/sso-sessions"];
                rpc End as EndSsoSessions(EndSsoSessionsRequest) -> ChangeResponse
                    [Operator, Visible, DELETE "/sso-sessions/{person}"];
            }
            Tenants {
                rpc Create as CreateTenant(CreateTenantRequest) -> ChangeResponse
                    [Administrator, Tenant, POST "/tenants"];
                rpc List as ListTenants(ListTenantsRequest) -> ListTenantsResponse
                    [Auditor, Visible, GET "/tenants"];
            }
            Usage {
                rpc List as ListUsage(ListUsageRequest) -> ListUsageResponse
                    [Auditor, Visible(tenant), GET "/usage"];
            }
            Authorities {
                rpc Create as CreateAuthority(CreateAuthorityRequest) -> CreateAuthorityResponse
                    [Administrator, Tenant(tenant), POST "/authorities"];
                rpc Trust as TrustAuthority(TrustAuthorityRequest) -> CreateAuthorityResponse
                    [Administrator, Tenant(tenant), POST "/authorities/trust"];
                rpc SetFirstUse as SetFirstUse(SetFirstUseRequest) -> ChangeResponse
                    [Administrator, Tenant(tenant), PUT "/authorities/{name}/registration"];
                rpc List as ListAuthorities(ListAuthoritiesRequest) -> ListAuthoritiesResponse
                    [Auditor, Tenant(tenant), GET "/authorities"];
                rpc Root as AuthorityRoot(AuthorityName) -> AuthorityRootResponse
                    [Anyone, Tenant(tenant), GET "/authorities/{name}/root"];
            }
            AuthorityRequests {
                rpc Create as RequestAuthority(RequestAuthorityRequest) -> RequestAuthorityResponse
                    [Administrator, Tenant(tenant), PUT "/authority-requests/{name}"];
                rpc List as ListAuthorityRequests(ListAuthoritiesRequest) -> ListAuthorityRequestsResponse
                    [Auditor, Tenant(tenant), GET "/authority-requests"];
                rpc Cancel as CancelAuthorityRequest(AuthorityName) -> ChangeResponse
                    [Administrator, Tenant(tenant), DELETE "/authority-requests/{name}"];
                rpc Complete as CompleteAuthority(CompleteAuthorityRequest) -> CreateAuthorityResponse
                    [Administrator, Tenant(tenant), PUT "/authorities/{name}/chain"];
            }
            PublishedCrls {
                rpc Show as ShowPublishedCrl(AuthorityName) -> PublishedCrl
                    [Auditor, Tenant(tenant), GET "/authorities/{name}/crl"];
            }
            Devices {
                rpc Create as CreateDevice(CreateDeviceRequest) -> CreateDeviceResponse
                    [Operator, Tenant(tenant), POST "/devices"];
                rpc SetLabels as SetLabels(SetLabelsRequest) -> ChangeResponse
                    [Operator, Tenant(tenant), POST "/devices/{name}/labels"];
                rpc List as ListDevices(ListDevicesRequest) -> ListDevicesResponse
                    [Auditor, Tenant(tenant), GET "/devices"];
                rpc Show as ShowDevice(DeviceName) -> ShowDeviceResponse
                    [Auditor, Tenant(tenant), GET "/devices/{name}"];
            }
            Certificates {
                rpc Issue as IssueCertificate(IssueCertificateRequest) -> IssueCertificateResponse
                    [Operator, Tenant(tenant), POST "/certificates"];
                rpc Sign as SignCertificate(SignCertificateRequest) -> IssueCertificateResponse
                    [Operator, Tenant(tenant), POST "/certificates"];
                rpc Register as RegisterCertificate(RegisterCertificateRequest) -> RegisterCertificateResponse
                    [Operator, Tenant(tenant), POST "/certificates/register"];
                rpc List as ListCertificates(ListCertificatesRequest) -> ListCertificatesResponse
                    [Auditor, Tenant(tenant), GET "/certificates"];
                rpc Show as ShowCertificate(Selector) -> Certificate
                    [Auditor, Visible(selector), GET "/certificates/{id}"];
                rpc Explain as ExplainCertificate(Selector) -> ExplainResponse
                    [Auditor, Visible(selector), GET "/certificates/{id}/explanation"];
                rpc ExplainFirstUse as ExplainFirstUse(FirstUseRequest) -> ExplainResponse
                    [Auditor, Visible];
            }
            Renewals {
                rpc Enable as EnableRenewal(EnableRenewalRequest) -> ChangeResponse
                    [Administrator, Tenant(tenant), PUT "/renewal"];
                rpc Disable as DisableRenewal(RenewalTenant) -> ChangeResponse
                    [Administrator, Tenant(tenant), DELETE "/renewal"];
                rpc Show as ShowRenewal(RenewalTenant) -> ShowRenewalResponse
                    [Auditor, Tenant(tenant), GET "/renewal"];
                rpc CreateToken as CreateEnrolmentToken(CreateEnrolmentTokenRequest) -> CreateEnrolmentTokenResponse
                    [Operator, Tenant(tenant), PUT "/devices/{name}/enrolment-token"];
                rpc ListTokens as ListEnrolmentTokens(ListEnrolmentTokensRequest) -> ListEnrolmentTokensResponse
                    [Auditor, Tenant(tenant), GET "/enrolment-tokens"];
                rpc DeleteToken as DeleteEnrolmentToken(DeleteEnrolmentTokenRequest) -> ChangeResponse
                    [Operator, Tenant(tenant), DELETE "/devices/{name}/enrolment-token"];
            }
            Suspensions {
                // An undo needs the role that its suspension needed.
                rpc Change as ChangeSuspensions(ChangeSuspensionsRequest) -> ChangeSuspensionsResponse
                    [Operator, Tenant(tenant), POST "/suspensions"] dry_run;
            }
            Bulk {
                rpc Import as ImportCertificates(ImportCertificatesRequest) -> ImportCertificatesResponse
                    [Operator, Tenant(tenant), POST "/certificates/import"] dry_run;
                rpc Revoke as BulkRevoke(BulkRevokeRequest) -> BulkRevokeResponse
                    [Operator, Tenant(tenant), POST "/revocations"] dry_run;
            }
            Crls {
                rpc Configure as ConfigureCrlSource(ConfigureCrlSourceRequest) -> CrlImportResponse
                    [Administrator, Tenant(tenant), PUT "/crl-sources/{name}"] dry_run;
                rpc Refresh as RefreshCrlSource(RefreshCrlSourceRequest) -> CrlImportResponse
                    [Operator, Tenant(tenant), POST "/crl-sources/{name}/refresh"] dry_run;
                rpc List as ListCrlSources(ListCrlSourcesRequest) -> ListCrlSourcesResponse
                    [Auditor, Tenant(tenant), GET "/crl-sources"];
                rpc Reset as ResetCrlSource(CrlSourceName) -> ChangeResponse
                    [Administrator, Tenant(tenant), POST "/crl-sources/{name}/reset"];
                rpc Remove as RemoveCrlSource(CrlSourceName) -> ChangeResponse
                    [Administrator, Tenant(tenant), DELETE "/crl-sources/{name}"];
                rpc SetDiscovery as SetCrlDiscovery(SetCrlDiscoveryRequest) -> ChangeResponse
                    [Administrator, Tenant(tenant), PUT "/crl-discovery"];
            }
            CrlFiles {
                rpc Import as ImportCrl(ImportCrlRequest) -> CrlImportResponse
                    [Administrator, Tenant(tenant), PUT "/crl-sources/{name}/crl"] dry_run;
            }
            Passwords {
                rpc Set as SetPassword(SetPasswordRequest) -> SetPasswordResponse
                    [Operator, Tenant(tenant), POST "/passwords"];
                rpc List as ListPasswords(ListPasswordsRequest) -> ListPasswordsResponse
                    [Auditor, Tenant(tenant), GET "/passwords"];
                rpc Show as ShowPassword(PasswordName) -> Password
                    [Auditor, Tenant(tenant), GET "/passwords/{username}"];
                rpc Salt as ShowPasswordSalt(PasswordName) -> PasswordSalt
                    [Operator, Tenant(tenant)];
            }
            Tokens {
                rpc Create as CreateToken(CreateTokenRequest) -> CreateTokenResponse
                    [Operator, Tenant(tenant), POST "/tokens"];
                rpc List as ListTokens(ListTokensRequest) -> ListTokensResponse
                    [Auditor, Tenant(tenant), GET "/tokens"];
                rpc Show as ShowToken(ShowTokenRequest) -> Token
                    [Auditor, Visible, GET "/tokens/{id}"];
            }
            Jwts {
                rpc Configure as ConfigureJwtIssuer(ConfigureJwtIssuerRequest) -> JwtChangeResponse
                    [Administrator, Tenant(tenant), PUT "/jwt-issuers/{name}"] dry_run;
                rpc List as ListJwtIssuers(ListJwtIssuersRequest) -> ListJwtIssuersResponse
                    [Auditor, Tenant(tenant), GET "/jwt-issuers"];
                rpc Refresh as RefreshJwtIssuer(RefreshJwtIssuerRequest) -> JwtChangeResponse
                    [Operator, Tenant(tenant), POST "/jwt-issuers/{name}/refresh"] dry_run;
                rpc Transition as TransitionJwtIssuer(TransitionJwtIssuerRequest) -> JwtChangeResponse
                    [Administrator, Tenant(tenant), PUT "/jwt-issuers/{name}/state"] dry_run;
                rpc RemoveKey as RemoveJwtKey(RemoveJwtKeyRequest) -> JwtChangeResponse
                    [Administrator, Tenant(tenant), POST "/jwt-issuers/{name}/remove-key"] dry_run;
                rpc Revoke as RevokeJwt(RevokeJwtRequest) -> JwtChangeResponse
                    [Operator, Tenant(tenant), POST "/jwt-issuers/{name}/revocations"] dry_run;
                rpc ListRevoked as ListRevokedJwts(ListRevokedJwtsRequest) -> ListRevokedJwtsResponse
                    [Auditor, Tenant(tenant), GET "/jwt-issuers/{name}/revocations"];
                rpc Check as CheckJwt(CheckJwtRequest) -> CheckJwtResponse
                    [Auditor, Tenant(tenant), POST "/jwt-check"];
            }
            Policies {
                rpc Apply as ApplyPolicy(ApplyPolicyRequest) -> ChangeResponse
                    [Administrator, Tenant(policy), POST "/policies"] dry_run;
                rpc List as ListPolicies(ListPoliciesRequest) -> ListPoliciesResponse
                    [Auditor, Tenant(tenant), GET "/policies"];
                rpc Show as ShowPolicy(PolicyName) -> ShowPolicyResponse
                    [Auditor, Tenant(tenant), GET "/policies/{name}"];
                rpc Attach as AttachPolicy(AttachPolicyRequest) -> ChangeResponse
                    [Administrator, Tenant(tenant), POST "/policies/{name}/attach"] dry_run;
                rpc Delete as DeletePolicy(PolicyName) -> ChangeResponse
                    [Administrator, Tenant(tenant), DELETE "/policies/{name}"] dry_run;
                rpc Rehearse as RehearsePolicy(RehearsePolicyRequest) -> ListSessionsResponse
                    [Auditor, Tenant(change), POST "/policies"] dry_run;
                rpc Test as TestPolicies(TestPolicyRequest) -> TestPolicyResponse
                    [Auditor, Tenant(subject), GET "/policy-test"];
                rpc Explain as ExplainPolicies(ExplainPolicyRequest) -> ExplainPolicyResponse
                    [Auditor, Tenant(subject), GET "/policy-statements"];
            }
            TopicMaps {
                rpc Set as SetTopicMap(SetTopicMapRequest) -> SetTopicMapResponse
                    [Administrator, Tenant(map), PUT "/topic-maps"] dry_run;
                rpc Delete as DeleteTopicMap(SetTopicMapRequest) -> SetTopicMapResponse
                    [Administrator, Tenant(map), DELETE "/topic-maps"] dry_run;
                rpc List as ListTopicMaps(ListTopicMapsRequest) -> ListTopicMapsResponse
                    [Auditor, Tenant(tenant), GET "/topic-maps"];
            }
            Credentials {
                // Tenants and authorities need a higher role: see `AccessControl::permit_transition`.
                rpc Transition as Transition(TransitionRequest) -> TransitionResponse
                    [Operator, Visible(selector), POST "/transitions"] dry_run;
                stream Fence as Fence(FenceRequest) -> FenceUpdate
                    [Auditor, Visible, GET "/fences/{revision}"];
                stream Watch as WatchEvents(WatchRequest) -> Event
                    [Auditor, Visible, GET "/events"];
            }
            Sessions {
                rpc List as ListSessions(ListSessionsRequest) -> ListSessionsResponse
                    [Auditor, Visible(selector), GET "/sessions"];
                rpc Refused as ListRefusals(ListRefusalsRequest) -> ListRefusalsResponse
                    [Auditor, Visible, GET "/refusals"];
                rpc Disconnect as DisconnectSessions(DisconnectSessionsRequest) -> DisconnectSessionsResponse
                    [Operator, Visible(selector), POST "/sessions/disconnect"];
                rpc Show as ShowSessions(ShowSessionsRequest) -> ShowSessionsResponse
                    [Auditor, Visible(tenant), GET "/persistent-sessions/{client_id}"];
                rpc Queues as ListQueues(ListQueuesRequest) -> ListQueuesResponse
                    [Auditor, Visible(tenant), GET "/queues"];
                rpc Purge as PurgeSession(PurgeSessionRequest) -> PurgeSessionResponse
                    [Operator, Tenant(tenant), DELETE "/persistent-sessions/{client_id}"] dry_run;
            }
            Retained {
                rpc List as ListRetained(ListRetainedRequest) -> ListRetainedResponse
                    [Auditor, Tenant(tenant), GET "/retained"];
                rpc Delete as DeleteRetained(DeleteRetainedRequest) -> DeleteRetainedResponse
                    [Operator, Tenant(tenant), DELETE "/retained"] dry_run;
            }
            Diagnostics {
                rpc Diagnose as Diagnose(DiagnoseRequest) -> Diagnosis
                    [Auditor, Tenant(tenant), GET "/diagnosis"];
                rpc ListPresence as ListPresence(ListPresenceRequest) -> ListPresenceResponse
                    [Auditor, Tenant(tenant), GET "/presence"];
                rpc ListTop as ListTopClients(ListTopClientsRequest) -> ListTopClientsResponse
                    [Auditor, Visible(tenant), GET "/top-clients"];
                rpc ListSubscribers as ListSubscribers(ListSubscribersRequest) -> ListSubscribersResponse
                    [Auditor, Tenant(tenant), GET "/subscribers"];
                rpc ListFindings as ListFindings(ListFindingsRequest) -> ListFindingsResponse
                    [Auditor, Visible(tenant), GET "/findings"];
                stream Trace as Trace(TraceRequest) -> TraceUpdate
                    [Operator, Visible(tenant), GET "/trace"];
            }
            Topics {
                stream Follow as Follow(FollowRequest) -> FollowUpdate
                    [Messenger, Tenant(tenant), GET "/messages"];
            }
            Publishing {
                rpc Publish as PublishMessage(PublishMessageRequest) -> PublishMessageResponse
                    [Messenger, Tenant(tenant), POST "/messages"];
            }
            Webhooks {
                rpc Create as CreateWebhook(CreateWebhookRequest) -> WebhookChange
                    [Administrator, Tenant(tenant), POST "/webhooks"];
                rpc Update as UpdateWebhook(UpdateWebhookRequest) -> WebhookChange
                    [Administrator, Tenant(tenant), POST "/webhooks/{name}"];
                rpc List as ListWebhooks(ListWebhooksRequest) -> ListWebhooksResponse
                    [Auditor, Tenant(tenant), GET "/webhooks"];
                rpc Show as ShowWebhook(WebhookName) -> Webhook
                    [Auditor, Tenant(tenant), GET "/webhooks/{name}"];
                rpc Delete as DeleteWebhook(WebhookName) -> ChangeResponse
                    [Administrator, Tenant(tenant), DELETE "/webhooks/{name}"];
            }
            WebhookBacklogs {
                rpc List as ListWebhookBacklog(WebhookName) -> WebhookBacklog
                    [Administrator, Tenant(tenant), GET "/webhooks/{name}/backlog"];
                rpc Skip as SkipWebhookMessages(SkipWebhookMessagesRequest) -> SkippedWebhookMessages
                    [Administrator, Tenant(tenant), DELETE "/webhooks/{name}/backlog"];
            }
            Bridges {
                rpc Create as CreateBridge(ConfigureBridgeRequest) -> ChangeResponse
                    [Administrator, Tenant(tenant), POST "/bridges"];
                rpc Update as UpdateBridge(ConfigureBridgeRequest) -> ChangeResponse
                    [Administrator, Tenant(tenant), POST "/bridges/{name}"];
                rpc List as ListBridges(ListBridgesRequest) -> ListBridgesResponse
                    [Auditor, Tenant(tenant), GET "/bridges"];
                rpc Show as ShowBridge(BridgeName) -> Bridge
                    [Auditor, Tenant(tenant), GET "/bridges/{name}"];
                rpc Delete as DeleteBridge(DeleteBridgeRequest) -> ChangeResponse
                    [Administrator, Tenant(tenant), DELETE "/bridges/{name}"];
            }
            SetAside {
                rpc List as ListSetAside(ListSetAsideRequest) -> SetAsideMessages
                    [Administrator, Tenant(tenant), GET "/set-aside"];
                rpc Resend as ResendSetAside(SetAsideSelection) -> SetAsideChange
                    [Administrator, Tenant(tenant), POST "/set-aside/resend"];
                rpc Discard as DiscardSetAside(SetAsideSelection) -> SetAsideChange
                    [Administrator, Tenant(tenant), DELETE "/set-aside"];
            }
            BridgeBacklogs {
                rpc List as ListBridgeBacklog(BridgeName) -> WebhookBacklog
                    [Administrator, Tenant(tenant), GET "/bridges/{name}/backlog"];
                rpc Skip as SkipBridgeMessages(SkipWebhookMessagesRequest) -> SkippedWebhookMessages
                    [Administrator, Tenant(tenant), DELETE "/bridges/{name}/backlog"];
            }
            Settings {
                rpc List as ListSettings(ListSettingsRequest) -> ListSettingsResponse
                    [Auditor, Visible, GET "/settings"];
                rpc Set as SetSetting(SetSettingRequest) -> ChangeResponse
                    [Administrator, Tenant, PUT "/settings/{key}"] dry_run;
                rpc Rehearse as RehearseSetting(RehearseSettingRequest) -> ListSessionsResponse
                    [Auditor, Tenant, PUT "/settings/{key}"] dry_run;
            }
            Configuration {
                rpc Export as ExportConfiguration(ExportConfigurationRequest) -> ExportConfigurationResponse
                    [Administrator, Visible];
                rpc Apply as ApplyConfiguration(ApplyConfigurationRequest) -> ApplyConfigurationResponse
                    [Administrator, Visible] dry_run;
            }
            Audit {
                rpc List as ListAudit(ListAuditRequest) -> ListAuditResponse
                    [Auditor, Visible(tenant), GET "/audit"];
            }
            AuditRetention {
                rpc Prune as PruneAudit(PruneAuditRequest) -> PruneAuditResponse
                    [Administrator, Cluster, POST "/audit/prune"] dry_run;
            }
            Segments {
                stream Take as TakeSegments(TakeSegmentsRequest) -> SegmentPart
                    [Administrator, Cluster];
            }
            Backups {
                rpc Replay as Replay(ReplayRequest) -> ReplayResponse
                    [Administrator, Cluster];
                stream Take as TakeBackup(TakeBackupRequest) -> BackupPart
                    [Administrator, Cluster, GET "/backup"];
            }
        }
    };
}

/// The type of the response in a row of the table. The caller must have imported `revoq_proto::v1`.
#[macro_export]
macro_rules! response_type {
    (rpc $Message:ident) => { v1::$Message };
    (stream $Message:ident) => { $crate::ResponseStream<v1::$Message> };
}
