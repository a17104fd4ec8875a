//! Converts between the model's types and the protobuf messages that carry them.
//!
//! A conversion names every field of both types, so the compiler rejects a field that only one has.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::model::proto::state::v1 as pb;
use crate::model::topology::Role;

/// A value that travels as the protobuf field or message `M`.
pub(crate) trait Wire<M> {
    fn to_wire(self) -> M;
    fn from_wire(message: M) -> Self;
}

/// Implements [`Wire`] for a struct and a message that have the same fields. Where the struct is
/// required, an absent message counts as an empty one.
macro_rules! same_fields {
    ($model:ty, $message:path: $($field:ident),+ $(,)?) => {
        impl $crate::model::wire::Wire<$message> for $model {
            fn to_wire(self) -> $message {
                type Message = $message;
                Message { $($field: $crate::model::wire::Wire::to_wire(self.$field)),+ }
            }

            fn from_wire(message: $message) -> Self {
                Self { $($field: $crate::model::wire::Wire::from_wire(message.$field)),+ }
            }
        }

        impl $crate::model::wire::Wire<Option<$message>> for $model {
            fn to_wire(self) -> Option<$message> {
                Some($crate::model::wire::Wire::to_wire(self))
            }

            fn from_wire(message: Option<$message>) -> Self {
                <Self as $crate::model::wire::Wire<$message>>::from_wire(message.unwrap_or_default())
            }
        }
    };
}
pub(crate) use same_fields;

macro_rules! scalars {
    ($($scalar:ty),+) => {$(
        impl Wire<$scalar> for $scalar {
            fn to_wire(self) -> $scalar {
                self
            }

            fn from_wire(message: $scalar) -> Self {
                message
            }
        }
    )+};
}
scalars!(bool, u32, u64, String);

impl Wire<u64> for usize {
    fn to_wire(self) -> u64 {
        self as u64
    }

    fn from_wire(number: u64) -> Self {
        number.try_into().unwrap_or(usize::MAX)
    }
}

impl Wire<i32> for Role {
    fn to_wire(self) -> i32 {
        pb::Role::from(self).into()
    }

    fn from_wire(number: i32) -> Self {
        pb::Role::try_from(number).unwrap_or_default().into()
    }
}

impl Wire<String> for Option<IpAddr> {
    fn to_wire(self) -> String {
        self.map(|address| address.to_string()).unwrap_or_default()
    }

    fn from_wire(text: String) -> Self {
        text.parse().ok()
    }
}

impl<M, T: Wire<M>> Wire<Option<M>> for Option<T> {
    fn to_wire(self) -> Option<M> {
        self.map(T::to_wire)
    }

    fn from_wire(message: Option<M>) -> Self {
        message.map(T::from_wire)
    }
}

impl<M, T: Wire<M>> Wire<Vec<M>> for Vec<T> {
    fn to_wire(self) -> Vec<M> {
        self.into_iter().map(T::to_wire).collect()
    }

    fn from_wire(messages: Vec<M>) -> Self {
        messages.into_iter().map(T::from_wire).collect()
    }
}

impl<M, T: Wire<M> + Ord> Wire<Vec<M>> for BTreeSet<T> {
    fn to_wire(self) -> Vec<M> {
        self.into_iter().map(T::to_wire).collect()
    }

    fn from_wire(messages: Vec<M>) -> Self {
        messages.into_iter().map(T::from_wire).collect()
    }
}

impl<T: Wire<String> + Ord> Wire<pb::Strings> for BTreeSet<T> {
    fn to_wire(self) -> pb::Strings {
        let values = self.into_iter().map(T::to_wire).collect();
        pb::Strings { values }
    }

    fn from_wire(message: pb::Strings) -> Self {
        message.values.into_iter().map(T::from_wire).collect()
    }
}

impl<K: Ord, M, T: Wire<M>> Wire<BTreeMap<K, M>> for BTreeMap<K, T> {
    fn to_wire(self) -> BTreeMap<K, M> {
        let entries = self.into_iter();
        entries.map(|(key, value)| (key, value.to_wire())).collect()
    }

    fn from_wire(messages: BTreeMap<K, M>) -> Self {
        let entries = messages.into_iter();
        entries
            .map(|(key, message)| (key, T::from_wire(message)))
            .collect()
    }
}
