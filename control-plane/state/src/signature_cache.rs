//! Lets one command check each signature only once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use revoq_credentials::Fingerprint;
use revoq_credentials::x509::SignatureCheck;

/// The results of signature checks, by the fingerprints of the certificate and of the key.
pub(crate) type SignatureCache = Rc<RefCell<BTreeMap<[Fingerprint; 2], SignatureCheck>>>;
