package pki

import (
	"crypto/tls"
	"crypto/x509"
	"sync/atomic"

	"ssi/internal/id"
)

// Credentials provides the transport with this node's certificate, and verifies those of its peers.
type Credentials struct {
	material atomic.Pointer[Material]
	revoked  func(Identity) bool
}

// NewCredentials returns the credentials for a node's material. revoked may be nil; it is called at every handshake
// and recheck, from many goroutines.
func NewCredentials(m Material, revoked func(Identity) bool) *Credentials {
	c := &Credentials{revoked: revoked}
	c.Set(m)
	return c
}

// Material returns the material in use.
func (c *Credentials) Material() Material { return *c.material.Load() }

// Set replaces the material for later handshakes.
func (c *Credentials) Set(m Material) { c.material.Store(&m) }

// Certificate returns the chain to present.
func (c *Credentials) Certificate() *tls.Certificate { return c.Material().TLS() }

// VerifyPeer is Verifier.Verify in the transport's terms.
func (c *Credentials) VerifyPeer(chain []*x509.Certificate) (id.Node, string, error) {
	m := c.Material()
	who, err := (&Verifier{CA: m.CA, Rotation: m.Rotation, Revoked: c.revoked}).Verify(chain)
	return who.Node, string(who.Role), err
}
