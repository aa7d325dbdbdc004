//! The macro that turns the rows of the table into code.

/// Expands to the contents of the first of its blocks, so that an optional part of a row can have a fallback.
macro_rules! first {
    ({ $($chosen:tt)* } $($others:tt)*) => { $($chosen)* };
}

/// Defines `App`, `RawApp` and what treats all their fields alike. `id`, `version` and `version_info` have no rows, since
/// they are not taken from a document like the others.
macro_rules! app_fields {
    ($(
        $(#[doc = $doc:literal])* $(#[serde($($serde:tt)*)])?
        $tag:literal $field:ident $name:literal:
        $(optional $optional:ty,)? $(omitted $omitted:ty,)? $(always $always:ty = $default:expr,)?
        read $read:expr, stored $form:ident
        $(, from $raw:ty: $to_model:path, $to_raw:path)?
        $(, shown $shape:expr, after $after:literal)?
        $(, extension $extension:ident)?;
        $(also $other:ident: $other_type:ty = $read_other:expr;)*
    )*) => {
        /// An app as it is stored, deployed and shown.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        pub struct App {
            pub id: AppId,
            $(
                $(#[doc = $doc])* #[serde(rename = $name $(, $($serde)*)?)]
                $(#[serde(default, skip_serializing_if = "is_default")] pub $field: Option<$optional>,)?
                $(#[serde(default, skip_serializing_if = "is_default")] pub $field: $omitted,)?
                $(pub $field: $always,)?
            )*
            pub version: Timestamp,
            /// Absent until the app is stored.
            #[serde(rename = "versionInfo", default, skip_serializing_if = "is_default")]
            pub version_info: Option<VersionInfo>,
        }

        /// The fields of a document. `None` means that the document does not contain the field.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub(super) struct RawApp {
            pub(super) id: Option<String>,
            $(
                pub(super) $field: Option<first!($({$raw})? $({$optional})? $({$omitted})? $({$always})?)>,
                $(pub(super) $other: $other_type,)*
            )*
            pub(super) version: Option<Timestamp>,
        }

        /// The app whose fields all have their defaults. The binary form only has what differs from it.
        pub(crate) static USUAL: LazyLock<App> = LazyLock::new(|| App {
            id: AppId::parse("/app").expect("a constant"),
            $($field: first!($({$default})? {Default::default()}),)*
            version: Timestamp::from_millis(0),
            version_info: None,
        });

        /// The descriptions of the rows that are `shown`.
        pub(super) const PLAIN_FIELDS: &[PlainField] = &[$(PlainField {
            paths: [$name, concat!($name, "[]"), concat!($name, ".*")],
            meaning: concat!($($doc,)* $(first!({" Marathon does not have this field."} $extension))?),
            place: first!($({Some(($shape, $after))})? {None}),
        }),*];

        #[allow(clippy::useless_conversion, clippy::clone_on_copy, reason = "rows of all types expand alike")]
        impl RawApp {
            /// Parses all fields but `id`.
            pub(super) fn read(app: &JsonObject<'_>) -> Self {
                Self {
                    id: None,
                    $(
                        $field: app.optional($name, $read),
                        $($other: identity::<fn(&JsonObject<'_>) -> $other_type>($read_other)(app),)*
                    )*
                    version: app.optional("version", timestamp),
                }
            }

            /// Takes the fields that this update lacks from `current`, and drops those that only documents have.
            pub(super) fn or_current(self, current: &App) -> Self {
                Self {
                    id: Some(current.id.as_str().to_owned()),
                    $($field: self.$field.or_else(|| {
                        let value: Option<first!($({$optional})? $({$omitted})? $({$always})?)> =
                            current.$field.clone().into();
                        value$(.map($to_raw))?
                    }),)*
                    ..Self::default()
                }
            }

            /// Takes the extensions that this document lacks from `current`, if they are set there.
            pub(super) fn add_extensions_of(&mut self, current: &App) {
                $($(first!({
                    if self.$field.is_none() && !is_default(&current.$field) {
                        self.$field = current.$field.clone().into();
                    }
                } $extension);)?)*
            }

            /// Returns the app with these fields, and with the defaults of those that are absent.
            pub(super) fn into_app(self, id: AppId) -> Result<App, Violation> {
                Ok(App {
                    id,
                    $($field: match self.$field {
                        Some(value) => first!($({$to_model(value)?})? {value}).into(),
                        None => first!($({$default})? {Default::default()}),
                    },)*
                    version: Timestamp::default(),
                    version_info: None,
                })
            }
        }

        impl App {
            /// The highest tag of a row.
            pub(super) const LAST_TAG: u8 = {
                let mut last = 0;
                $(if $tag > last { last = $tag })*
                last
            };

            /// Returns a bit for each tag above `last` whose field differs from its default.
            pub(super) fn set_tags_after(&self, last: u8) -> u128 {
                let usual = &*USUAL;
                $(u128::from($tag > last && self.$field != usual.$field) << $tag)|*
            }

            /// Appends the field with this tag to the binary form, if a row has the tag.
            pub(super) fn put_field(&self, tag: u8, out: &mut Vec<u8>) -> postcard::Result<()> {
                #[deny(unreachable_patterns, reason = "two rows have the same tag")]
                match tag {
                    $($tag => {
                        out.push(tag);
                        values::$form::put(&self.$field, out)
                    })*
                    _ => Ok(()),
                }
            }

            /// Reads the field with this tag from the front of `rest`.
            pub(super) fn take_field(&mut self, tag: u8, rest: &mut &[u8]) -> postcard::Result<()> {
                match tag {
                    $($tag => self.$field = values::$form::take(rest)?,)*
                    _ => return Err(postcard::Error::DeserializeBadEncoding),
                }
                Ok(())
            }

            /// Whether an extension of this kind is set.
            pub(super) fn has_any(&self, kind: ExtensionKind) -> bool {
                $($(kind == ExtensionKind::$extension && !is_default(&self.$field) ||)?)* false
            }

            /// Whether the extensions of this kind are the same in `other`.
            pub(super) fn has_same(&self, kind: ExtensionKind, other: &Self) -> bool {
                $($((kind != ExtensionKind::$extension || self.$field == other.$field) &&)?)* true
            }

            /// Sets the extensions of this kind to those of `other`.
            pub(super) fn copy_all(&mut self, kind: ExtensionKind, other: &Self) {
                $($(if kind == ExtensionKind::$extension { self.$field.clone_from(&other.$field) })?)*
            }
        }
    };
}

pub(super) use {app_fields, first};
