//! The server's greeting and the client's response. Both are relayed without the capabilities that the proxy cannot parse.

use bytes::BufMut as _;
use mysql_common::constants::{CapabilityFlags as Flags, MariadbCapabilities};
use mysql_common::io::{BufMutExt as _, ParseBuf};
use mysql_common::packets::HandshakePacket;
use mysql_common::proto::MySerialize as _;
use regent_proxyapi::Trust;

use super::wire;
use crate::agents::Secret;
use crate::error::{Cause, Result, malformed};

const UNSUPPORTED_FLAGS: Flags = Flags::CLIENT_COMPRESS
    .union(Flags::CLIENT_ZSTD_COMPRESSION_ALGORITHM)
    .union(Flags::CLIENT_OPTIONAL_RESULTSET_METADATA)
    .union(Flags::CLIENT_QUERY_ATTRIBUTES)
    .union(Flags::MULTI_FACTOR_AUTHENTICATION)
    .union(Flags::CLIENT_PROGRESS_OBSOLETE);
const SUPPORTED_ON_MARIADB: MariadbCapabilities =
    MariadbCapabilities::MARIADB_CLIENT_STMT_BULK_OPERATIONS.union(MariadbCapabilities::MARIADB_CLIENT_EXTENDED_METADATA);
/// The size of the fixed part of a response. Sent alone, that part asks for TLS.
pub(super) const SSL_REQUEST_LEN: usize = 32;
pub(super) const NATIVE_PASSWORD: &[u8] = b"mysql_native_password";

pub(crate) struct Greeting(HandshakePacket<'static>);

/// A client's `HandshakeResponse41`. Unlike the type of `mysql_common`, it keeps the client's collation and flags as they are.
#[derive(Clone)]
pub struct HandshakeResponse {
    pub(super) flags: Flags,
    /// The packet size limit, the collation and a filler.
    options: Vec<u8>,
    mariadb_flags: u32,
    pub(super) user: Vec<u8>,
    pub(super) auth: Secret,
    pub(super) database: Vec<u8>,
    pub(super) plugin: Vec<u8>,
    attributes: Vec<u8>,
}

impl Greeting {
    pub(super) fn parse(payload: &[u8]) -> Result<Self> {
        wire::check_error(payload)?;
        Ok(Self(ParseBuf(payload).parse::<HandshakePacket<'_>>(()).map_err(malformed)?.into_owned()))
    }

    pub(super) fn for_client(&self, connection_id: u32, trust: &Trust) -> Vec<u8> {
        let (server, mut payload) = (&self.0, Vec::new());
        HandshakePacket::new(
            server.protocol_version(),
            server.server_version_ref(),
            connection_id,
            server.scramble_1_ref().try_into().unwrap_or_default(),
            server.scramble_2_ref(),
            if *trust == Trust::NoTls { self.flags() - Flags::CLIENT_SSL } else { self.flags() },
            server.default_collation(),
            server.status_flags(),
            server.auth_plugin_name_ref(),
        )
        .with_mariadb_ext_capabilities(server.mariadb_ext_capabilities() & SUPPORTED_ON_MARIADB)
        .serialize(&mut payload);
        payload
    }

    pub(super) fn flags(&self) -> Flags {
        self.0.capabilities() - UNSUPPORTED_FLAGS
    }

    pub(super) fn connection_id(&self) -> u32 {
        self.0.connection_id()
    }

    pub(super) fn nonce(&self) -> Vec<u8> {
        self.0.nonce()
    }

    /// Recognizes MariaDB, which clears `CLIENT_LONG_PASSWORD` to announce its extended capabilities.
    pub(super) fn is_mariadb(&self) -> bool {
        !self.flags().contains(Flags::CLIENT_LONG_PASSWORD)
    }

    /// A session may move only within a major version, because drivers choose their SQL by the version they saw at login.
    pub(super) fn is_same_major(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|greeting| greeting.0.server_version_str());
        let [own, other] = [&own, &other].map(|version| version.trim_start_matches("5.5.5-").split('.').take(2));
        own.eq(other)
    }
}

/// PHP's driver compresses if the application asks for it, even if the server does not offer it. Other drivers then do not.
pub(super) fn insists_on_compression(response: &[u8]) -> bool {
    const PHP: &[u8] = b"_client_name\x07mysqlnd";
    let flags = Flags::from_bits_retain(ParseBuf(response).checked_eat_u32_le().unwrap_or(0));
    flags.contains(Flags::CLIENT_COMPRESS) && response.windows(PHP.len()).any(|attribute| attribute == PHP)
}

impl HandshakeResponse {
    /// `None` if it is malformed, or of a protocol before 4.1.
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let mut input = ParseBuf(payload);
        let flags = Flags::from_bits_retain(input.checked_eat_u32_le()?) - UNSUPPORTED_FLAGS;
        let options = input.checked_eat(24).filter(|_| flags.contains(Flags::CLIENT_PROTOCOL_41))?.to_vec();
        let mariadb_flags = input.checked_eat_u32_le()? & SUPPORTED_ON_MARIADB.bits();
        let user = input.eat_null_str().to_vec();
        let is_long = flags.contains(Flags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA);
        let auth = if is_long { input.checked_eat_lenenc_str()? } else { input.checked_eat_u8_str()? }.to_vec().into();
        let database = if flags.contains(Flags::CLIENT_CONNECT_WITH_DB) { input.eat_null_str() } else { &[] }.to_vec();
        let plugin = if flags.contains(Flags::CLIENT_PLUGIN_AUTH) { input.eat_null_str() } else { NATIVE_PASSWORD }.to_vec();
        Some(Self { flags, options, mariadb_flags, user, auth, database, plugin, attributes: input.eat_all().to_vec() })
    }

    /// The payload for a server.
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        payload.put_u32_le(self.flags.bits());
        payload.put_slice(&self.options);
        payload.put_u32_le(self.mariadb_flags);
        payload.extend(self.user.iter().chain(&[0]));
        if self.flags.contains(Flags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA) {
            payload.put_lenenc_str(&self.auth);
        } else {
            payload.put_u8_str(&self.auth);
        }
        for (flag, text) in [(Flags::CLIENT_CONNECT_WITH_DB, &self.database), (Flags::CLIENT_PLUGIN_AUTH, &self.plugin)] {
            if self.flags.contains(flag) {
                payload.extend(text.iter().chain(&[0]));
            }
        }
        payload.put_slice(&self.attributes);
        payload
    }

    /// Sets `CLIENT_SSL` to match the connection. Fails if the client set that flag without starting TLS.
    pub(super) fn with_tls(mut self, is_tls: bool) -> Result<Self, Cause> {
        if self.flags.contains(Flags::CLIENT_SSL) && !is_tls {
            return Err(Cause::Protocol);
        }
        self.flags.set(Flags::CLIENT_SSL, is_tls);
        Ok(self)
    }

    pub(super) fn with_auth(&self, auth: Secret) -> Self {
        Self { auth, ..self.clone() }
    }
}
