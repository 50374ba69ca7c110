//! String types whose patterns appear in the `OpenAPI` document. The services validate them.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use utoipa::ToSchema;

macro_rules! texts {
    ($($(#[$doc:meta])* $Name:ident: $pattern:literal;)*) => {$(
        $(#[$doc])*
        #[derive(Default, Deserialize, ToSchema)]
        #[schema(pattern = $pattern)]
        pub(super) struct $Name(pub(super) String);

        impl From<String> for $Name {
            fn from(text: String) -> $Name {
                $Name(text)
            }
        }
    )*};
}

/// Deserializes an optional filter. An absent filter matches everything; an empty one is rejected.
pub(super) fn given<'de, D: Deserializer<'de>, T: From<String>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let text = String::deserialize(deserializer)?;
    let is_given = !text.is_empty();
    is_given.then(|| Some(text.into())).ok_or_else(|| D::Error::custom("must not be empty"))
}

texts! {
    /// The name of a tenant, an authority or a policy.
    NameText: "^[a-z0-9][a-z0-9._-]{0,63}$";
    /// The name of a device, in any script, without `/` or invisible characters.
    DeviceText: r"^(?=.*\S)[^/\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]{1,128}$";
    /// The common name in a certificate's subject.
    CommonNameText: r"^[^\u0000-\u001f\u007f-\u009f]{0,64}$";
    /// The name of an API token or an administrator.
    AdministratorText: "^[A-Za-z0-9][A-Za-z0-9._:@-]{0,63}$";
    /// A username, in any script, without invisible characters or a space at either end.
    UsernameText: r"^(?!\s)(?!.*\s$)[^\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]{1,128}$";
    /// The value of a label.
    #[expect(dead_code, reason = "only describes the values of `MapEntries`")]
    LabelText: r"^[^/=\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]{0,63}$";
    /// A label, as `key=value`.
    LabelledText: r"^[A-Za-z0-9._/-]{1,63}=[^/=\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]{0,63}$";
    /// An id or, where stated, a fingerprint.
    IdText: "^[0-9a-f]{32}([0-9a-f]{32})?$";
    /// A token as the device sends it.
    TokenText: "^[!-\"$-*,-.0-~]{6,128}$";
    /// One or more PEM blocks.
    PemText: "^-----BEGIN ";
}
