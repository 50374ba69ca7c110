//! The rules of bridges.

use revoq_credentials::NameError;
use revoq_credentials::bridge::BridgeRule;

use crate::v1;

impl From<BridgeRule> for v1::BridgeRule {
    fn from(
        BridgeRule { direction, filter, qos, local_prefix, remote_prefix }: BridgeRule,
    ) -> v1::BridgeRule {
        v1::BridgeRule {
            direction: direction.to_string(),
            filter,
            qos: qos.into(),
            local_prefix,
            remote_prefix,
        }
    }
}

impl TryFrom<v1::BridgeRule> for BridgeRule {
    type Error = NameError;

    fn try_from(wire: v1::BridgeRule) -> Result<BridgeRule, NameError> {
        let v1::BridgeRule { direction, filter, qos, local_prefix, remote_prefix } = wire;
        let qos = u8::try_from(qos).unwrap_or(u8::MAX);
        let rule = BridgeRule { direction: direction.parse()?, filter, qos, local_prefix, remote_prefix };
        rule.check().map(|()| rule)
    }
}
