//! The status codes of gRPC and Connect.

/// The variants are in the order of their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RpcCode {
    Ok,
    Cancelled,
    Unknown,
    InvalidArgument,
    DeadlineExceeded,
    NotFound,
    AlreadyExists,
    PermissionDenied,
    ResourceExhausted,
    FailedPrecondition,
    Aborted,
    OutOfRange,
    Unimplemented,
    Internal,
    Unavailable,
    DataLoss,
    Unauthenticated,
}

/// Each code with its name and HTTP status in Connect.
const CODES: [(RpcCode, &str, u16); 17] = [
    (RpcCode::Ok, "ok", 200),
    (RpcCode::Cancelled, "canceled", 499),
    (RpcCode::Unknown, "unknown", 500),
    (RpcCode::InvalidArgument, "invalid_argument", 400),
    (RpcCode::DeadlineExceeded, "deadline_exceeded", 504),
    (RpcCode::NotFound, "not_found", 404),
    (RpcCode::AlreadyExists, "already_exists", 409),
    (RpcCode::PermissionDenied, "permission_denied", 403),
    (RpcCode::ResourceExhausted, "resource_exhausted", 429),
    (RpcCode::FailedPrecondition, "failed_precondition", 400),
    (RpcCode::Aborted, "aborted", 409),
    (RpcCode::OutOfRange, "out_of_range", 400),
    (RpcCode::Unimplemented, "unimplemented", 501),
    (RpcCode::Internal, "internal", 500),
    (RpcCode::Unavailable, "unavailable", 503),
    (RpcCode::DataLoss, "data_loss", 500),
    (RpcCode::Unauthenticated, "unauthenticated", 401),
];

impl RpcCode {
    /// Parses `grpc-status`. Like clients, reads anything invalid as `Unknown`.
    pub(super) fn from_number(text: &[u8]) -> Self {
        let number = str::from_utf8(text).ok().and_then(|text| text.parse::<usize>().ok());
        number.and_then(|number| CODES.get(number)).map_or(Self::Unknown, |row| row.0)
    }

    /// Parses the code of a Connect error, which is never `Ok`.
    pub(super) fn from_name(name: &str) -> Self {
        CODES[1..].iter().find(|row| row.1 == name).map_or(Self::Unknown, |row| row.0)
    }

    pub(super) fn name(self) -> &'static str {
        CODES[self as usize].1
    }

    pub(crate) fn http_status(self) -> u16 {
        CODES[self as usize].2
    }
}
