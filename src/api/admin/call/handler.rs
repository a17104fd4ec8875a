//! Ties a handler to its endpoint, so that one with another query, body or response does not compile.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query, State};
use axum::http::request::Parts;
use axum::response::Response;

use crate::api::admin::call::api::Api;
use crate::api::admin::call::body::{Body, UnreadBody};
use crate::api::admin::call::caller::Caller;
use crate::api::admin::call::error::ApiError;
use crate::api::admin::call::query::QueryParams;
use crate::model::endpoint::{Download, Endpoint};

/// An extractor that a handler of `E` may take.
#[diagnostic::on_unimplemented(message = "`{Self}` is not an input of the endpoint `{E}`")]
pub trait Input<E> {}

impl<E> Input<E> for State<Api> {}
impl<E> Input<E> for Caller {}
impl<E> Input<E> for Parts {}
impl<E, T> Input<E> for Path<T> {}
impl<E, T> Input<E> for Result<Path<T>, PathRejection> {}
impl<E: Endpoint> Input<E> for Query<E::Query> {}
impl<E: Endpoint> Input<E> for QueryParams<E::Query> {}
impl<E: Endpoint> Input<E> for Body<E::Body> {}
impl<E: Endpoint> Input<E> for UnreadBody<E::Body> {}

/// A handler's return value that contains the response `R`.
#[diagnostic::on_unimplemented(message = "`{Self}` is not the endpoint's response `{R}`")]
pub trait Output<R> {}

impl<R> Output<R> for Json<R> {}
impl<R, Headers> Output<R> for (Headers, Json<R>) {}
impl<R, T: Output<R>> Output<R> for Result<T, ApiError> {}
impl Output<Download> for Response {}

/// A handler of `E`. `Arguments` is the tuple by which axum identifies the handler's extractors.
pub trait Handles<E, Arguments> {}

impl<E: Endpoint, F, Reply> Handles<E, ((),)> for F
where
    F: FnOnce() -> Reply,
    Reply: Future<Output: Output<E::Response>>,
{
}

macro_rules! handles {
    ($($input:ident),+) => {
        impl<E: Endpoint, F, Reply, Marker, $($input: Input<E>),+> Handles<E, (Marker, $($input),+)> for F
        where
            F: FnOnce($($input),+) -> Reply,
            Reply: Future<Output: Output<E::Response>>,
        {
        }
    };
}
handles!(T1);
handles!(T1, T2);
handles!(T1, T2, T3);
handles!(T1, T2, T3, T4);
handles!(T1, T2, T3, T4, T5);
handles!(T1, T2, T3, T4, T5, T6);
