//! JSON objects read by Go's rules, which NSQ's clients and authorisation servers rely on: keys match in any case, `null`
//! leaves a value as it is, the last of several values wins, and unknown keys are ignored.

/// Declare a struct of optional fields that deserialises by these rules.
macro_rules! go_object {
    ($(#[$doc:meta])* struct $name:ident { $($field:ident: $type:ty,)* }) => {
        $(#[$doc])*
        #[derive(Default)]
        struct $name {
            $($field: $type,)*
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_map(Self::default())
            }
        }

        impl<'de> serde::de::Visitor<'de> for $name {
            type Value = Self;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
                while let Some(key) = map.next_key::<String>()? {
                    match $crate::go_json::fold(&key).as_str() {
                        $(stringify!($field) => self.$field = map.next_value::<$type>()?.or(self.$field),)*
                        _ => drop(map.next_value::<serde::de::IgnoredAny>()?),
                    }
                }
                Ok(self)
            }
        }
    };
}
pub(crate) use go_object;

/// Fold a key to lower case as Go does, which turns two letters outside ASCII into `s` and `k`.
pub(crate) fn fold(key: &str) -> String {
    let fold = |c: char| match c {
        'ſ' => 's',
        '\u{212a}' => 'k',
        _ => c.to_ascii_lowercase(),
    };
    key.chars().map(fold).collect()
}
