"""S3 errors: codes, messages, statuses and the documented extra fields. Pure.

`S3Error` may be raised anywhere in the S3 API, including the store's `check` callbacks and body
streams. Store and HTTP engine errors keep their own types until `to_s3_error` translates them.

Reference: Amazon S3 API reference, "Error responses".
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from core.errors import (
    Conflict,
    Full,
    NotFound,
    PreconditionFailed,
    Refused,
    RingstackError,
    Unavailable,
)

_INVALID_HEADER_CHARS = re.compile(
    "[\\x00-\\x08\\x0a-\\x1f\\x7f-\\x9f\\u2028\\u2029\\ud800-\\udfff]"
)

_NOT_FOUND_CODES = {"NoSuchContainer": "NoSuchBucket", "NoSuchVersion": "NoSuchVersion"}
_ACCESS_CODES = frozenset(
    {
        "InvalidArgument", "MalformedACLError", "MalformedPolicy", "NotImplemented",
        "UnresolvableGrantByEmailAddress",
    }
)  # fmt: skip
_HTTP_ENGINE_CODES = {"BodyTruncated": "IncompleteBody", "RequestTimeout": "RequestTimeout"}

MESSAGES: dict[str, tuple[int, str]] = {
    "AccessForbidden": (403, "CORSResponse: CORS is not enabled for this bucket."),
    "AccessControlListNotSupported": (400, "The bucket does not allow ACLs"),
    "AccessDenied": (403, "Access Denied"),
    "AuthorizationHeaderMalformed": (400, "The authorization header is malformed"),
    "AuthorizationQueryParametersError": (
        400,
        (
            "Query-string authentication version 4 requires the X-Amz-Algorithm, "
            "X-Amz-Credential, X-Amz-Signature, X-Amz-Date, X-Amz-SignedHeaders, and "
            "X-Amz-Expires parameters."
        ),
    ),
    "BadDigest": (400, "The Content-MD5 you specified did not match what we received."),
    "BadRequest": (400, "Bad Request"),
    "BucketNotEmpty": (409, "The bucket you tried to delete is not empty"),
    "BucketAlreadyExists": (
        409,
        (
            "The requested bucket name is not available. The bucket namespace is shared by all "
            "users of the system. Please select a different name and try again."
        ),
    ),
    "BucketAlreadyOwnedByYou": (
        409,
        "Your previous request to create the named bucket succeeded and you already own it.",
    ),
    "EntityTooLarge": (400, "Your proposed upload exceeds the maximum allowed size"),
    "EntityTooSmall": (
        400,
        "Your proposed upload is smaller than the minimum allowed object size.",
    ),
    "IllegalVersioningConfigurationException": (
        400,
        "The versioning configuration specified in the request is invalid.",
    ),
    "IllegalLocationConstraintException": (
        400,
        (
            "The location constraint is incompatible for the region specific endpoint this "
            "request was sent to."
        ),
    ),
    "IncompleteBody": (
        400,
        "You did not provide the number of bytes specified by the Content-Length HTTP header",
    ),
    "InternalError": (500, "We encountered an internal error. Please try again."),
    "InvalidAccessKeyId": (
        403,
        "The AWS Access Key Id you provided does not exist in our records.",
    ),
    "InvalidArgument": (400, "Invalid Argument"),
    "InvalidBucketState": (409, "The request is not valid with the current state of the bucket."),
    "InvalidBucketName": (400, "The specified bucket is not valid."),
    "InvalidBucketAclWithObjectOwnership": (
        400,
        "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting",
    ),
    "InvalidDigest": (400, "The Content-MD5 you specified is not valid."),
    "InvalidEncryptionAlgorithmError": (
        400,
        "The encryption request you specified is not valid. The valid value is AES256.",
    ),
    "InvalidLocationConstraint": (400, "The specified location-constraint is not valid"),
    "InvalidPart": (
        400,
        (
            "One or more of the specified parts could not be found. The part may not have been "
            "uploaded, or the specified entity tag may not match the part's entity tag."
        ),
    ),
    "InvalidPartNumber": (416, "The requested partnumber is not satisfiable"),
    "InvalidPartOrder": (
        400,
        (
            "The list of parts was not in ascending order. The parts list must be specified in "
            "order by part number."
        ),
    ),
    "InvalidPolicyDocument": (
        400,
        "The content of the form does not meet the conditions specified in the policy document.",
    ),
    "InvalidRange": (416, "The requested range is not satisfiable"),
    "InvalidRedirectLocation": (
        400,
        "The website redirect location must have a prefix of 'http://' or 'https://' or '/'.",
    ),
    "InvalidRequest": (400, "Invalid Request"),
    "InvalidStorageClass": (400, "The storage class you specified is not valid"),
    "InvalidTag": (400, "The tag provided was not a valid tag."),
    "ExpiredToken": (400, "The provided token has expired."),
    "InvalidToken": (400, "The provided token is malformed or otherwise invalid."),
    "InvalidURI": (400, "Couldn't parse the specified URI."),
    "KeyTooLongError": (400, "Your key is too long"),
    "KMS.DisabledException": (400, "The key is disabled."),
    "KMS.NotFoundException": (400, "The key does not exist."),
    "MalformedACLError": (
        400,
        (
            "The ACL that you provided was not well formed or did not validate against our "
            "published schema"
        ),
    ),
    "MalformedPolicy": (400, "Policies must be valid JSON and the first byte must be '{'"),
    "MalformedPOSTRequest": (
        400,
        "The body of your POST request is not well-formed multipart/form-data.",
    ),
    "MalformedTrailerError": (
        400,
        (
            "The request contained trailing data that was not well-formed or did not conform to "
            "our published schema."
        ),
    ),
    "MalformedXML": (
        400,
        "The XML you provided was not well-formed or did not validate against our published schema",
    ),
    "MaxPostPreDataLengthExceededError": (
        400,
        "Your POST request fields preceding the upload file were too large.",
    ),
    "MetadataTooLarge": (400, "Your metadata headers exceed the maximum allowed metadata size"),
    "MethodNotAllowed": (405, "The specified method is not allowed against this resource."),
    "MissingContentLength": (411, "You must provide the Content-Length HTTP header."),
    "MissingRequestBodyError": (400, "Request Body is empty"),
    "NoSuchBucket": (404, "The specified bucket does not exist"),
    "NoSuchBucketPolicy": (404, "The bucket policy does not exist"),
    "NoSuchConfiguration": (404, "The specified configuration does not exist."),
    "NoSuchCORSConfiguration": (404, "The CORS configuration does not exist"),
    "NoSuchKey": (404, "The specified key does not exist."),
    "NoSuchLifecycleConfiguration": (404, "The lifecycle configuration does not exist"),
    "NoSuchObjectLockConfiguration": (
        404,
        "The specified object does not have a ObjectLock configuration",
    ),
    "NoSuchPublicAccessBlockConfiguration": (
        404,
        "The public access block configuration was not found",
    ),
    "NoSuchTagSet": (404, "The TagSet does not exist"),
    "NoSuchUpload": (
        404,
        (
            "The specified upload does not exist. The upload ID may be invalid, or the upload may "
            "have been aborted or completed."
        ),
    ),
    "NoSuchVersion": (404, "The specified version does not exist."),
    "NoSuchWebsiteConfiguration": (
        404,
        "The specified bucket does not have a website configuration",
    ),
    "NotImplemented": (
        501,
        "A header or query you provided implies functionality that is not implemented.",
    ),
    "ObjectLockConfigurationNotFoundError": (
        404,
        "Object Lock configuration does not exist for this bucket",
    ),
    "OperationAborted": (
        409,
        (
            "A conflicting conditional action is currently in progress against this resource. Try "
            "again."
        ),
    ),
    "OwnershipControlsNotFoundError": (404, "The bucket ownership controls were not found"),
    "PreconditionFailed": (412, "At least one of the pre-conditions you specified did not hold"),
    "QuotaExceeded": (403, "The upload exceeds a quota of the bucket or of the account."),
    "ReplicationConfigurationNotFoundError": (
        404,
        "The replication configuration was not found",
    ),
    "RequestTimeout": (
        400,
        (
            "Your socket connection to the server was not read from or written to within the "
            "timeout period."
        ),
    ),
    "RequestTimeTooSkewed": (
        403,
        "The difference between the request time and the current time is too large.",
    ),
    "ServerSideEncryptionConfigurationNotFoundError": (
        404,
        "The server side encryption configuration was not found",
    ),
    "ServiceUnavailable": (503, "Service is unable to handle request."),
    "SignatureDoesNotMatch": (
        403,
        (
            "The request signature we calculated does not match the signature you provided. Check "
            "your key and signing method."
        ),
    ),
    "SlowDown": (503, "Please reduce your request rate."),
    "StorageFull": (507, "There is no space left for new data."),
    "UnexpectedContent": (400, "This request does not support content"),
    "UnresolvableGrantByEmailAddress": (
        400,
        "The email address you provided does not match any account on record.",
    ),
    "UserKeyMustBeSpecified": (
        400,
        (
            "The bucket POST must contain the specified field name. If it is specified, please "
            "check the order of the fields."
        ),
    ),
    "XAmzContentSHA256Mismatch": (
        400,
        "The provided 'x-amz-content-sha256' header does not match what was computed.",
    ),
}


class S3Error(Refused):
    """An error that ends a request with an S3 error `code`.

    `fields` are extra elements of the error document, and `headers` are extra response headers.
    `status` and `message` default to those of the code. An unknown code raises KeyError.
    """

    def __init__(
        self,
        code: str,
        message: str = "",
        *,
        fields: tuple[tuple[str, str], ...] = (),
        status: int = 0,
        headers: Sequence[tuple[str, str]] = (),
    ) -> None:
        default_status, default_message = MESSAGES[code]
        super().__init__(code, message or default_message)
        self.status = status or default_status
        self.fields = fields
        self.headers = headers


def invalid_argument(name: str, value: str, message: str) -> S3Error:
    """Return an InvalidArgument error that names the offending argument."""
    return S3Error(
        "InvalidArgument", message, fields=(("ArgumentName", name), ("ArgumentValue", value))
    )


def check_header_value(name: str, value: str) -> None:
    """Raise InvalidArgument if a value cannot be sent as a header.

    Unicode spaces are allowed, because file names contain them.
    """
    if _INVALID_HEADER_CHARS.search(value):
        raise invalid_argument(name, value, "Header value cannot be represented.")


def not_implemented(header: str) -> S3Error:
    """Return a 501 error for an unsupported header or query parameter."""
    return S3Error("NotImplemented", fields=(("Header", header),))


def to_s3_error(error: RingstackError) -> S3Error:
    """Translate a store or HTTP engine error into an S3Error."""
    if isinstance(error, S3Error):
        return error
    if error.code in _HTTP_ENGINE_CODES:
        return S3Error(_HTTP_ENGINE_CODES[error.code])
    if isinstance(error, NotFound):
        return S3Error(_NOT_FOUND_CODES.get(error.code, "NoSuchKey"))
    if isinstance(error, Conflict):
        code = "BucketNotEmpty" if error.code == "ContainerNotEmpty" else "OperationAborted"
        return S3Error(code)
    if isinstance(error, PreconditionFailed):
        return S3Error("PreconditionFailed")
    if isinstance(error, Refused):
        return _translate_refused(error)
    if isinstance(error, Full):
        return S3Error("StorageFull")
    if isinstance(error, Unavailable):
        return S3Error("ServiceUnavailable", error.message)
    return S3Error("InternalError")


def _translate_refused(error: Refused) -> S3Error:
    if error.code in _ACCESS_CODES:
        return S3Error(error.code, "" if error.message == error.code else error.message)
    if error.code == "NameTooLong":
        return S3Error("KeyTooLongError")
    if error.code == "EntityTooLarge":
        return S3Error("EntityTooLarge", error.message)
    if error.code == "ObjectLocked":
        return S3Error("AccessDenied", "Access Denied because object protected by object lock.")
    if error.code == "QuotaExceeded":
        return S3Error("QuotaExceeded")
    if error.code.startswith("KMS."):
        return S3Error(error.code, error.message)
    if error.code in {"WrongCustomerKey", "CustomerKeyBlocked", "UploadNotJournaled"}:
        return S3Error("AccessDenied", error.message)
    return S3Error("InvalidRequest", error.message)
