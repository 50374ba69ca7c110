//! Topic matching.

use anyhow::{Context, Result};
use revoq_mqtt::{QoS, Version};
use revoq_tests::raw::RawMqttClient;

use crate::context::{STANDARD_VERSIONS, TestCaseContext, message};
use crate::wire::publish;

crate::cases!(
    multi_level_wildcards,
    single_level_wildcards,
    empty_levels,
    topics_that_begin_with_a_dollar,
    nothing_is_normalised,
    the_topic_is_forwarded_unchanged,
);

/// Publishes `topics` below `root`, and checks that `filter` receives those marked `true`, in order.
async fn matches(
    context: &TestCaseContext,
    version: Version,
    root: &str,
    filter: &str,
    topics: &[(&str, bool)],
) -> Result<()> {
    let mut subscriber = context.subscriber(version, &format!("{root}{filter}"), QoS::AtMostOnce).await?;
    let mut publisher = context.on_last_node().client(version).await?;
    for (topic, _) in topics {
        publisher.publish(message(&format!("{root}{topic}"), topic)).await?;
    }
    expect_matching(&mut subscriber, topics).await.with_context(|| format!("filter {filter:?}"))
}

async fn expect_matching(subscriber: &mut RawMqttClient, topics: &[(&str, bool)]) -> Result<()> {
    for (topic, _) in topics.iter().filter(|(_, matches)| *matches) {
        subscriber.take(topic).await?;
    }
    subscriber.expect_quiet().await
}

async fn multi_level_wildcards(context: TestCaseContext) -> Result<()> {
    let topics = [("", true), ("/a", true), ("/a/b/c", true), ("/", true), ("x", false)];
    for version in STANDARD_VERSIONS {
        matches(&context, version, &context.topic("t"), "/#", &topics).await?;
        let root = context.topic("t");
        matches(&context, version, &root, "/+/#", &[("", false), ("/a", true), ("/a/b", true), ("/", true)])
            .await?;
    }
    Ok(())
}

async fn single_level_wildcards(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let root = context.topic("t");
        matches(&context, version, &root, "/+", &[("", false), ("/a", true), ("/", true), ("/a/b", false)])
            .await?;
        let root = context.topic("t");
        let topics =
            [("/a/b", false), ("/a/b/c", true), ("/a//c", true), ("/x/b/c", false), ("/a/b/c/d", false)];
        matches(&context, version, &root, "/a/+/c", &topics).await?;
    }
    Ok(())
}

async fn empty_levels(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let root = context.topic("t");
        matches(
            &context,
            version,
            &root,
            "//",
            &[("/", false), ("//", true), ("///", false), ("/ /", false)],
        )
        .await?;
        // A leading slash makes a different topic.
        let plain = context.topic("t");
        let mut subscriber = context.subscriber(version, &format!("/{plain}"), QoS::AtMostOnce).await?;
        let mut wild = context.subscriber(version, &format!("+/{plain}"), QoS::AtMostOnce).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        for topic in [plain.clone(), format!("/{plain}")] {
            publisher.publish(message(&topic, &topic)).await?;
        }
        for subscriber in [&mut subscriber, &mut wild] {
            subscriber.take(&format!("/{plain}")).await?;
            subscriber.expect_quiet().await?;
        }
    }
    Ok(())
}

async fn topics_that_begin_with_a_dollar(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let plain = context.topic("t");
        let topic = format!("$x/{plain}");
        let mut named = context.subscriber(version, &format!("$x/{plain}"), QoS::AtMostOnce).await?;
        let mut below = context.subscriber(version, &format!("$x/+/{plain}/#"), QoS::AtMostOnce).await?;
        // `#` would match the messages of other cases, so use a leading `+` followed by this case's topic.
        let mut single = context.subscriber(version, &format!("+/{plain}"), QoS::AtMostOnce).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        publisher.publish(message(&topic, "x")).await?;
        publisher.publish(message(&format!("$x/y/{plain}/z"), "y")).await?;
        named.take("x").await?;
        below.take("y").await?;
        for subscriber in [&mut named, &mut below, &mut single] {
            subscriber.expect_quiet().await?;
        }
        publisher.publish(message(&format!("x/{plain}"), "plain")).await?;
        single.take("plain").await?;
        everything_but_the_dollar(&context, version).await?;
    }
    Ok(())
}

/// `#` matches every topic except those that begin with `$`.
async fn everything_but_the_dollar(context: &TestCaseContext, version: Version) -> Result<()> {
    let plain = context.topic("t");
    let mut all = context.subscriber(version, "#", QoS::AtMostOnce).await?;
    let mut publisher = context.on_last_node().client(version).await?;
    for topic in [format!("$x/{plain}"), "$x".to_owned(), plain.clone()] {
        publisher.publish(message(&topic, "x")).await?;
    }
    loop {
        let got = all.delivery().await?;
        if got.topic.is_reserved() {
            return Err(all.failed("`#` matched a topic that begins with `$`"));
        }
        if got.topic.as_str() == plain {
            return Ok(());
        }
    }
}

async fn nothing_is_normalised(context: TestCaseContext) -> Result<()> {
    // Case, composed and decomposed letters, spaces, dots, control characters, an unassigned code point.
    let names = [
        "/a",
        "/A",
        "/\u{e4}",
        "/a\u{308}",
        "/a ",
        "/ a",
        "/.",
        "/..",
        "/a/../b",
        "/\u{7}",
        "/\u{378}",
        "/%61",
    ];
    for version in STANDARD_VERSIONS {
        for name in names {
            let topics = names.map(|topic| (topic, topic == name));
            matches(&context, version, &context.topic("t"), name, &topics).await?;
        }
    }
    Ok(())
}

async fn the_topic_is_forwarded_unchanged(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("ü/$/ /.");
        let mut subscriber = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let bytes = publish(version, &topic, "x");
        context.on_last_node().client(version).await?.send(&bytes).await?;
        subscriber.expect(&bytes).await?;
    }
    Ok(())
}
