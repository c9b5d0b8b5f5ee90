//! A macro for builder methods that delegate to an inner builder.

/// Defines setters on `$owner` that forward to the methods of the same name on its field `$inner`.
/// Each setter's documentation links to the method of `$like`, followed by optional text.
macro_rules! settings {
    ($(
        [$($generic:ident)?] $owner:ident.$inner:ident, like $like:ident {
            $($setting:ident($($value:ident: $type:ty)?) $($text:literal)?;)*
        }
    )*) => {$(
        impl$(<$generic>)? $owner$(<$generic>)? {
            $(
                #[doc = concat!(
                    "Like [`ringlock::", stringify!($like), "::", stringify!($setting),
                    "`](crate::", stringify!($like), "::", stringify!($setting), ")",
                    $($text,)? ".",
                )]
                pub fn $setting(mut self $(, $value: $type)?) -> Self {
                    self.$inner = self.$inner.$setting($($value)?);
                    self
                }
            )*
        }
    )*};
}

pub(crate) use settings;
