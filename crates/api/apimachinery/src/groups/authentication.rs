//! The group `authentication.k8s.io`. Nothing is stored: the API server checks a review while it answers it.

use crate::defaulter::{Defaulter, defaulters};
use crate::strategy::Strategy;
use crate::views::authenticationv1::{
    SelfSubjectReview, SelfSubjectReviewAt, TokenRequestSpecMut, TokenReview, TokenReviewAt,
};

pub(super) const DEFAULTS: &[&[Defaulter]] = &[TOKEN_REQUEST_DEFAULTS];
const TOKEN_REQUEST_DEFAULTS: &[Defaulter] =
    defaulters![|mut spec: TokenRequestSpecMut<'_>| spec.expiration_seconds().set_default(3600)];

pub(crate) struct TokenReviewStrategy;

impl<'a> Strategy<'a> for TokenReviewStrategy {
    type Object = TokenReview<'a>;

    fn validate(_new: TokenReviewAt<'_>, _old: Option<TokenReview<'_>>) {}

    fn validate_update(_new: TokenReviewAt<'_>, _old: TokenReview<'_>) {}
}

pub(crate) struct SelfSubjectReviewStrategy;

impl<'a> Strategy<'a> for SelfSubjectReviewStrategy {
    type Object = SelfSubjectReview<'a>;

    fn validate(_new: SelfSubjectReviewAt<'_>, _old: Option<SelfSubjectReview<'_>>) {}

    fn validate_update(_new: SelfSubjectReviewAt<'_>, _old: SelfSubjectReview<'_>) {}
}
