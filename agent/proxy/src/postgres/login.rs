//! Authenticates a client against the server, and repeats that login on later servers.

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::authentication::sasl::SCRAM_SHA_256;
use postgres_protocol::message::backend::{self, AUTHENTICATION_TAG, Message};
use postgres_protocol::message::frontend;
use regent_proxyapi::{Method, Proof, Verifier};

use super::scram::{self, ScramClient, ScramServer};
use super::wire::{self, Frame, Parameters, request, split_string};
use crate::agents::Secret;
use crate::error::{Cause, Error, Result, malformed};
use crate::peer::{LOGIN_BYTES_MAX, Peer};
use crate::shared::Shared;

// The codes of authentication messages.
const OK: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

pub(super) enum Credential {
    Trust,
    Password(Secret),
    Md5(Secret),
    Scram(Secret, Verifier),
}

/// What a server sends between authentication and its first `ReadyForQuery`.
#[derive(Default)]
pub(crate) struct StartupReply {
    pub(super) parameters: Parameters,
    pub(super) cancel_key: Vec<u8>,
}

/// Authenticates the client against the server. Returns the credential for repeating the login on a new primary, or `None` if the
/// login cannot be repeated.
pub(super) async fn authenticate_client(
    shared: &Shared,
    client: &mut Peer,
    server: &mut Peer,
    user: &str,
    binding: Option<Vec<u8>>,
) -> Result<Option<Credential>> {
    let mut credential = Some(Credential::Trust);
    loop {
        credential = match read_auth_request(server, &mut client.output).await? {
            Message::AuthenticationOk => {
                write_auth_request(OK, &[], client);
                return Ok(credential);
            }
            Message::AuthenticationCleartextPassword => {
                let password = relay_password(client, server, CLEARTEXT, &[]).await?;
                // Keep the password only with TLS. Without it, the password could go to an unverified server later.
                client.is_tls().then_some(Credential::Password(password))
            }
            Message::AuthenticationMd5Password(body) => {
                let response = relay_password(client, server, MD5, &body.salt()).await?.to_vec();
                let proof = Proof { method: Method::Md5, challenge: body.salt().to_vec(), response };
                recover_key(shared, user, proof).await?.map(|(key, _)| Credential::Md5(key))
            }
            Message::AuthenticationSasl(body) if body.mechanisms().any(|name| Ok(name == SCRAM_SHA_256)).unwrap_or(false) => {
                Some(bridge_scram(shared, client, server, user, binding.as_deref()).await?)
            }
            _ => {
                return Err(Error::Login("this account's authentication method is not supported: connect to a router"));
            }
        };
    }
}

pub(super) async fn reauthenticate(server: &mut Peer, credential: &Credential) -> Result<()> {
    let discarded = &mut BytesMut::new();
    loop {
        match (read_auth_request(server, discarded).await?, credential) {
            (Message::AuthenticationOk, _) => return Ok(()),
            (Message::AuthenticationCleartextPassword, Credential::Password(password)) => {
                frontend::password_message(password, &mut server.output).map_err(malformed)?;
            }
            (Message::AuthenticationMd5Password(body), Credential::Md5(key)) => {
                frontend::password_message(&Method::Md5.respond(key, &body.salt()), &mut server.output).map_err(malformed)?;
            }
            (Message::AuthenticationSasl(_), Credential::Scram(key, verifier)) => {
                let exchange = begin_scram(server, discarded).await?;
                finish_scram(server, &exchange, key, verifier, discarded).await?;
            }
            _ => return Err(Error::Login("the server asks for another authentication method than before")),
        }
    }
}

pub(super) async fn read_startup_reply(server: &mut Peer, to_client: &mut BytesMut) -> Result<StartupReply> {
    let mut reply = StartupReply::default();
    loop {
        let frame = Frame::read(server, LOGIN_BYTES_MAX).await?;
        forward(&frame, to_client)?;
        match frame.tag() {
            backend::PARAMETER_STATUS_TAG => reply.parameters.record(frame.body())?,
            backend::BACKEND_KEY_DATA_TAG => reply.cancel_key = frame.body().to_vec(),
            backend::READY_FOR_QUERY_TAG => return Ok(reply),
            _ => {}
        }
    }
}

/// Runs separate SCRAM exchanges with the client and the server. Passes on the server's salt, so unknown accounts are not revealed.
async fn bridge_scram(
    shared: &Shared,
    client: &mut Peer,
    server: &mut Peer,
    user: &str,
    binding: Option<&[u8]>,
) -> Result<Credential> {
    let initial = challenge(client, SASL, scram::mechanisms(binding.is_some()).as_bytes()).await?;
    let upstream = begin_scram(server, &mut client.output).await?;
    let exchange = ScramServer::new(&initial, binding, &scram::nonce(rand::random()), &upstream.salt).ok_or(Cause::Protocol)?;
    let proof =
        exchange.proof(&challenge(client, SASL_CONTINUE, exchange.server_first.as_bytes()).await?).ok_or(Cause::Protocol)?;
    let auth_message = proof.challenge.clone();
    let Some((key, verifier)) = recover_key(shared, user, proof).await? else {
        // Send a wrong key, so that the server logs the failure, applies its delay and produces the error message.
        frontend::sasl_response(upstream.final_message(&rand::random::<[u8; 32]>()).as_bytes(), &mut server.output)
            .map_err(malformed)?;
        read_auth_request(server, &mut client.output).await?;
        return Err(Cause::Protocol.into());
    };
    finish_scram(server, &upstream, &key, &verifier, &mut client.output).await?;
    write_auth_request(SASL_FINAL, scram::server_final(&verifier, &auth_message).as_bytes(), client);
    Ok(Credential::Scram(key, verifier))
}

async fn begin_scram(server: &mut Peer, to_client: &mut BytesMut) -> Result<ScramClient> {
    let nonce = scram::nonce(rand::random());
    frontend::sasl_initial_response(SCRAM_SHA_256, ScramClient::first_message(&nonce).as_bytes(), &mut server.output)
        .map_err(malformed)?;
    let Message::AuthenticationSaslContinue(body) = read_auth_request(server, to_client).await? else {
        return Err(Cause::Protocol.into());
    };
    Ok(ScramClient::new(&nonce, body.data()).ok_or(Cause::Protocol)?)
}

async fn finish_scram(
    server: &mut Peer,
    exchange: &ScramClient,
    key: &[u8],
    verifier: &Verifier,
    to_client: &mut BytesMut,
) -> Result<()> {
    frontend::sasl_response(exchange.final_message(key).as_bytes(), &mut server.output).map_err(malformed)?;
    let expected = scram::server_final(verifier, exchange.auth_message.as_bytes());
    match read_auth_request(server, to_client).await? {
        Message::AuthenticationSaslFinal(body) if body.data() == expected.as_bytes() => Ok(()),
        _ => Err(Error::Login("the server does not know the account's verifier")),
    }
}

async fn recover_key(shared: &Shared, user: &str, proof: Proof) -> Result<Option<(Secret, Verifier)>> {
    let recovered = shared.agents.recover_key(&shared.route(), user, proof).await;
    recovered.map_err(Error::PasswordCheck)
}

async fn relay_password(client: &mut Peer, server: &mut Peer, code: u32, salt: &[u8]) -> Result<Secret> {
    let password = Secret::new(split_string(&challenge(client, code, salt).await?).0.to_vec());
    frontend::password_message(&password, &mut server.output).map_err(malformed)?;
    Ok(password)
}

async fn challenge(client: &mut Peer, code: u32, data: &[u8]) -> Result<Vec<u8>> {
    write_auth_request(code, data, client);
    let frame = Frame::read(client, LOGIN_BYTES_MAX).await?;
    match frame.tag() {
        request::PASSWORD => Ok(frame.body().to_vec()),
        request::TERMINATE => Err(Error::ClientGone),
        _ => Err(Cause::Protocol.into()),
    }
}

fn write_auth_request(code: u32, data: &[u8], client: &mut Peer) {
    wire::write(AUTHENTICATION_TAG, &[&code.to_be_bytes(), data], &mut client.output);
}

/// The server's next authentication message. Others, such as errors, go to the client.
async fn read_auth_request(server: &mut Peer, to_client: &mut BytesMut) -> Result<Message> {
    loop {
        let frame = Frame::read(server, LOGIN_BYTES_MAX).await?;
        if frame.tag() == AUTHENTICATION_TAG {
            return frame.decode();
        }
        forward(&frame, to_client)?;
    }
}

fn forward(frame: &Frame, to_client: &mut BytesMut) -> Result<()> {
    to_client.extend_from_slice(&frame.0);
    match frame.tag() {
        backend::ERROR_RESPONSE_TAG => frame.decode().map(drop),
        _ if to_client.len() > LOGIN_BYTES_MAX => Err(Cause::Protocol.into()),
        _ => Ok(()),
    }
}
