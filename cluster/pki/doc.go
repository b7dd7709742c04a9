// Package pki authenticates cluster members. It implements the certificate authority (CA), node certificates and
// one-time join tokens.
//
// # Identity
//
// A cluster is defined by one ed25519 CA with a random 128-bit ID. A node certificate carries the URI
// ssi://CLUSTERID/node/N (or /witness/N); N identifies the node regardless of its address. Certificates contain no
// host names, so the package verifies them itself (Verifier). A certificate must be signed by the pinned CA, belong
// to this cluster, have a well-formed URI, not be revoked, and be within its validity period ± 48 hours. Each check
// fails with a distinct error.
//
// # Rotation
//
// CAKey.Rotate replaces the CA's key and certifies the existing node keys again. The cluster ID does not change. A
// Verifier that knows the Rotation accepts those keys with any certificate, and nothing else that the old CA signed. A
// Verifier that does not know it follows the links in the peer's chain from its own CA to the new one.
//
// # Joining
//
// A token holds a hash that pins the CA, and the seed of an ed25519 key. The joining machine presents a self-signed
// certificate for that key in a TLS handshake (ALPN ssi-join). The server knows only the hash of the public key, so
// the secret is never transmitted and a stolen registry reveals no tokens. Without a token, the handshake fails
// before any protocol data is read. The exchange is one request and one reply (join_wire.go). The Authority consumes
// a token only once, but the same joiner key may repeat the request within RetryWindow in case the reply was lost.
//
// # Limits
//
// A token string has at most maxTokenText bytes, and a join message maxJoinMessage bytes. An exchange times out
// after joinTimeout. The transport limits the number of concurrent exchanges.
//
// # Goroutines and locks
//
// The package has no goroutines and no locks; its values other than Credentials are immutable.
// Functions supplied by the caller (Verifier.Revoked, Authority) must be safe for concurrent use.
//
// # Invariants
//
// The package must never print key material (String, Format and LogValue redact it), send a secret, accept a key
// file that other users can read, or use a peer's clock.
package pki
