//! Decides who may send a request. `authenticate` finds out who the client is, `rules` whether it has a permission, and
//! `restricted_cluster` shows handlers only what the client may see, and changes the cluster in the client's name.
//!
//! The master that answers a request checks the rights of its client. A master that proxies a request to the leader passes on
//! the client's token, and says whether the client is a process on its own machine, which needs no token.

pub(crate) mod allowed_hosts;
mod refusals;
pub(crate) mod restricted_cluster;
mod rules;
mod visible_states;

pub(super) use refusals::RefusalRecorder;
pub(super) use restricted_cluster::RestrictedCluster;
pub(super) use rules::{Right, RoutePermission, Subject};

use base::time::Timestamp;
use state::{AccessTokenRecord, State};
use views::request::principal::{Principal, WITHOUT_TOKEN};

use crate::requests::credentials::AuthenticationError;
use crate::requests::request::{ApiRequest, LOCAL_CLIENT, MARATHON_VIA};
use crate::transport::client_proof::ClientProof;

/// Finds out who has sent a request. Where tokens are not required, each client without one is an administrator. A client with a
/// token that is not valid is refused there, too: its user would not notice otherwise.
pub(super) fn authenticate(
    request: &ApiRequest,
    state: &State,
    is_tls_required: bool,
    now: Timestamp,
) -> Result<Principal, AuthenticationError> {
    let proof = request.client.proof;
    if is_tls_required && proof == ClientProof::Plain {
        return Err(AuthenticationError::NoTls);
    }
    if let Some(Ok(token)) = request.token {
        let known = state.access.token(token, now).ok_or(AuthenticationError::InvalidToken)?;
        let (name, AccessTokenRecord { role, group, .. }) = known;
        return Ok(Principal {
            name: name.clone(),
            token_hash: Some(token),
            role: *role,
            token_group: group.clone(),
        });
    }
    if request.client.is_other_user {
        return Err(AuthenticationError::OtherUser);
    }
    let is_trusted = proof == ClientProof::Trusted || proof.is_master(state);
    let is_proxied = || request.headers.contains_key(MARATHON_VIA);
    if is_trusted && (!is_proxied() || request.headers.contains_key(LOCAL_CLIENT)) {
        return Ok(Principal::local());
    }
    match request.token {
        _ if !is_tls_required && !state.access.requires_tokens => Ok(Principal::administrator(WITHOUT_TOKEN)),
        None => Err(AuthenticationError::NoToken),
        Some(Ok(_)) => Err(AuthenticationError::InvalidToken),
        Some(Err(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::body::Body;
    use axum::http::{HeaderName, Method, Request};
    use base::ids::{GroupId, KeyId, MasterId};
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use identity::{AccessToken, AuthorityRecord};
    use master::context::caller::CertifiedKey;
    use state::AccessRole;
    use state::testing::master_fixture;

    use super::*;
    use crate::transport::server::ClientConnection;

    const NOW: Timestamp = Timestamp::from_millis(1_000);
    const KEY: CertifiedKey = CertifiedKey { key: KeyId([1; 16]), authority: KeyId([2; 16]) };

    /// Returns a state with a token for the group `/shop`.
    fn state(token: &AccessToken, requires_tokens: bool) -> State {
        let record = AccessTokenRecord {
            hash: token.hash(),
            role: AccessRole::View,
            group: GroupId::parse("/shop").unwrap(),
            created_at: Timestamp::default(),
            expires_at: Some(NOW.plus_millis(1)),
            unix_user: None,
        };
        let mut state = State::default();
        state.access.requires_tokens = requires_tokens;
        state.access.tokens.insert("ann".into(), record.into());
        state.masters.insert(MasterId(2), master_fixture::entry(2, "m2").into());
        state
    }

    fn request(proof: ClientProof, headers: &[(&str, &str)]) -> ApiRequest {
        let mut request = Request::new(Body::empty());
        let mut client = ClientConnection::local();
        client.proof = proof;
        request.extensions_mut().insert(client);
        for (name, value) in headers {
            request.headers_mut().insert(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        ApiRequest::new(request).0
    }

    fn basic(text: &str) -> String {
        format!("Basic {}", STANDARD.encode(text))
    }

    #[test]
    fn tokens_are_read_as_clients_send_them() {
        let token = AccessToken::generate();
        let state = state(&token, true);
        let (known, invalid, unknown) =
            (Ok(()), Err(AuthenticationError::InvalidToken), Err(AuthenticationError::UnknownForm));
        for (header, expected) in [
            (format!("Bearer {token}"), known),
            (format!("bearer  {token} "), known),
            (format!("token={token}"), known),
            (basic(&format!("ann:{token}")), known),
            (basic(&format!("{token}:")), known),
            (basic("ann:secret"), invalid),
            (format!("Bearer {}", AccessToken::generate()), invalid),
            (format!("token={}", AccessToken::generate()), invalid),
            ("Basic %%%".to_owned(), invalid),
            (basic("no colon"), invalid),
            ("Basic".to_owned(), unknown),
            (token.to_string(), unknown),
            (format!("Digest username=\"ann\", response=\"{token}\""), unknown),
        ] {
            let request = request(ClientProof::Encrypted, &[("authorization", &header)]);
            let found =
                |now| authenticate(&request, &state, true, now).map(|found| assert_eq!(&*found.name, "ann"));
            assert_eq!(found(NOW), expected, "{header}");
            assert_eq!(found(NOW.plus_millis(1)), expected.and(invalid), "{header}");
        }
    }

    #[test]
    fn a_token_that_is_revoked_during_a_request_is_refused() {
        let token = AccessToken::generate();
        let mut state = state(&token, true);
        let request = request(ClientProof::Encrypted, &[("authorization", &format!("Bearer {token}"))]);
        assert!(authenticate(&request, &state, true, NOW).is_ok());
        state.access.tokens.remove("ann");
        assert_eq!(authenticate(&request, &state, true, NOW), Err(AuthenticationError::InvalidToken));
    }

    #[test]
    fn a_token_is_not_taken_for_a_client_without_one_whatever_its_name_is() {
        let token = AccessToken::generate();
        let mut state = state(&token, true);
        let record = state.access.tokens.remove("ann").unwrap();
        state.access.tokens.insert(WITHOUT_TOKEN.into(), record);
        let request = request(ClientProof::Encrypted, &[("authorization", &format!("Bearer {token}"))]);
        let principal = authenticate(&request, &state, true, NOW).unwrap();
        assert!(principal.is_valid(&state.access, NOW));
        assert!(!principal.is_valid(&state.access, NOW.plus_millis(1)), "it has expired");
    }

    #[test]
    fn a_new_token_with_the_name_of_a_revoked_one_does_not_make_that_valid() {
        let token = AccessToken::generate();
        let mut state = state(&token, true);
        let request = request(ClientProof::Encrypted, &[("authorization", &format!("Bearer {token}"))]);
        let principal = authenticate(&request, &state, true, NOW).unwrap();
        assert!(principal.is_valid(&state.access, NOW));
        let mut record = AccessTokenRecord::clone(state.access.tokens.get("ann").unwrap());
        record.hash = AccessToken::generate().hash();
        state.access.tokens.insert("ann".into(), record.into());
        assert!(!principal.is_valid(&state.access, NOW));
    }

    #[test]
    fn the_audit_log_keeps_the_beginning_of_a_request() {
        let mut request = request(ClientProof::Plain, &[]);
        request.method = Method::from_bytes(&[b'X'; 10_000]).unwrap();
        let by = restricted_cluster::requester("unknown".into(), &request, &State::default());
        assert_eq!(by.request, "X".repeat(300));
    }

    #[test]
    fn padding_in_a_path_hides_nothing_from_the_audit_log() {
        for padding in ["/", "%2f", "/.", "/..", "/a/%2e%2e"] {
            let path = format!("/v1/secrets{}/shop/%50W%0a", padding.repeat(300));
            let request = ApiRequest::new(Request::put(path).body(Body::empty()).unwrap()).0;
            let by = restricted_cluster::requester("ann".into(), &request, &State::default());
            assert_eq!(by.request, "PUT /v1/secrets/shop/PW%0A", "{padding}");
        }
    }

    #[test]
    fn a_client_cannot_hide_its_address_behind_a_master() {
        let headers = [(MARATHON_VIA, "1.1 m2"), ("x-forwarded-for", "\u{ff},10.0.0.7")];
        let request = request(ClientProof::Master(MasterId(2), KEY), &headers);
        let by =
            restricted_cluster::requester("ann".into(), &request, &state(&AccessToken::generate(), true));
        assert_eq!(by.address, Some([10, 0, 0, 7].into()));
    }

    #[test]
    fn a_connection_counts_as_a_master_by_its_recorded_key_or_else_by_the_current_ca() {
        let other = KeyId([3; 16]);
        for (recorded, ca, expected) in [
            (None, KEY.authority, true),
            (None, other, false),
            (Some(KEY.key), other, true),
            (Some(other), KEY.authority, false),
        ] {
            let mut state = state(&AccessToken::generate(), true);
            let trust = Arc::make_mut(&mut state.trust);
            trust.master_keys.extend(recorded.map(|key| (MasterId(2), key)));
            let (certificate, sealed_key, links) = Default::default();
            trust.authority = Some(AuthorityRecord { key: ca, certificate, sealed_key, links });
            let request = request(ClientProof::Master(MasterId(2), KEY), &[]);
            assert_eq!(authenticate(&request, &state, true, NOW).is_ok(), expected, "{recorded:?} {ca:?}");
        }
    }

    #[test]
    fn clients_without_a_token_are_known_by_their_connection() {
        use ClientProof::{Encrypted, Master, Plain, Trusted};
        let token = AccessToken::generate();
        let via = (MARATHON_VIA, "1.1 m2");
        let local = ("x-gantry-local-client", "true");
        let unrestricted = Ok(Principal::administrator(WITHOUT_TOKEN));
        let no_token = Err(AuthenticationError::NoToken);
        let unknown = format!("Bearer {}", AccessToken::generate());
        let unknown = ("authorization", &*unknown);
        let invalid = Err(AuthenticationError::InvalidToken);
        for (proof, headers, requires_tokens, is_tls_required, expected) in [
            (Plain, vec![unknown], false, false, invalid.clone()),
            (Trusted, vec![unknown], true, true, invalid.clone()),
            (Plain, vec![], false, false, unrestricted.clone()),
            (Plain, vec![("authorization", "Basic YTpi")], false, false, unrestricted.clone()),
            (Plain, vec![], true, false, no_token.clone()),
            (Plain, vec![], false, true, Err(AuthenticationError::NoTls)),
            (Encrypted, vec![], false, true, no_token.clone()),
            (Trusted, vec![], true, true, Ok(Principal::local())),
            // Another master has proxied the request of a stranger, or of a process on its machine.
            (Master(MasterId(2), KEY), vec![via], true, true, no_token.clone()),
            (Master(MasterId(2), KEY), vec![via, local], true, true, Ok(Principal::local())),
            (Master(MasterId(3), KEY), vec![via, local], true, true, no_token.clone()),
            (Master(MasterId(3), KEY), vec![], true, true, no_token.clone()),
            (Encrypted, vec![via, local], true, true, no_token.clone()),
            (Plain, vec![via, local], true, false, no_token.clone()),
        ] {
            let request = request(proof, &headers);
            let found = authenticate(&request, &state(&token, requires_tokens), is_tls_required, NOW);
            assert_eq!(found, expected, "{proof:?} {headers:?} {requires_tokens} {is_tls_required}");
        }
    }
}
