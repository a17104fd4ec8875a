//! Defines `tables!`, which turns the list of tables into constants and functions that build keys.

/// A property of a table that code for the whole state depends on.
#[derive(Clone, Copy, Debug)]
pub(super) enum Property {
    /// Held in memory. For tables that pushes read, and that stay small however many images exist.
    Cached,
    /// Derived from other tables or from the blobs, so a salvage builds it again.
    Rebuilt,
}

/// The byte and the properties of a table.
pub(super) type Properties = (u8, &'static [Property]);

/// A table as the format page shows it.
#[cfg(test)]
pub(super) struct Description {
    pub name: &'static str,
    /// The name and the notation of each part of the key.
    pub parts: &'static [(&'static str, &'static str)],
    pub codec: &'static str,
    pub doc: &'static str,
}

/// Returns an array that starts with the bytes of the tables with `property`, and their number.
pub(super) const fn select(tables: &[Properties], property: Property) -> ([u8; 256], usize) {
    let mut bytes = [0; 256];
    let mut count = 0;
    let mut tables = tables;
    while let [(byte, properties), other_tables @ ..] = tables {
        let mut properties = *properties;
        while let [first, others @ ..] = properties {
            if *first as u8 == property as u8 {
                bytes[count] = *byte;
                count += 1;
            }
            properties = others;
        }
        tables = other_tables;
    }
    (bytes, count)
}

/// Declares all tables. The header of `tables.rs` explains the syntax.
macro_rules! tables {
    ($(
        $(#[doc = $doc:literal])+
        $visibility:vis $table:ident = $byte:literal $([$($property:ident),+])?
        $(, $builder:ident($($name:ident: $part:ty $(=> $prefix:ident)?),+))? -> $codec:ty;
    )+) => {
        /// The compiler rejects two variants with the same value, and so two tables with one byte.
        #[allow(non_camel_case_types, clippy::upper_case_acronyms)]
        #[repr(u8)]
        enum Byte {
            $($table = $byte,)+
        }

        $(
            $(#[doc = $doc])+
            $visibility const $table: Table<$codec> = Table::new(&[Byte::$table as u8]);

            builders!($table, $codec, [] $($visibility $builder: $($name: $part $(=> $prefix)?,)+)?);
        )+

        pub(super) const PROPERTIES: &[Properties] =
            &[$(($byte, &[$($(Property::$property),+)?])),+];

        #[cfg(test)]
        pub(super) const DESCRIPTIONS: &[Description] = &[$(Description {
            name: stringify!($table),
            parts: &[$($((stringify!($name), <$part as Part>::NOTATION)),+)?],
            codec: stringify!($codec),
            doc: concat!($($doc),+),
        }),+];
    };
}

/// Defines a function for a table's key, and one for each named prefix of it. The brackets hold
/// the parts so far.
macro_rules! builders {
    ($table:ident, $codec:ty, []) => {};
    ($table:ident, $codec:ty, [$($name:ident: $part:ty,)+] $visibility:vis $builder:ident:) => {
        #[doc = concat!("Builds a key of [`", stringify!($table), "`], or a prefix of its keys.")]
        $visibility fn $builder($($name: <$part as Part>::Argument<'_>),+) -> Key<$codec> {
            let mut key = Vec::with_capacity(1 $(+ <$part as Part>::capacity($name))+);
            key.extend_from_slice($table.prefix());
            $(<$part as Part>::push($name, &mut key);)+
            Key::new(key)
        }
    };
    (
        $table:ident, $codec:ty, [$($done:tt)*] $visibility:vis $builder:ident:
        $name:ident: $part:ty $(=> $prefix:ident)?, $($rest:tt)*
    ) => {
        builders!(@prefix $table, $codec, [$($done)* $name: $part,] $($prefix)?);
        builders!($table, $codec, [$($done)* $name: $part,] $visibility $builder: $($rest)*);
    };
    (@prefix $table:ident, $codec:ty, $parts:tt $($prefix:ident)?) => {
        $(builders!($table, $codec, $parts pub(crate) $prefix:);)?
    };
}

pub(super) use {builders, tables};
