package pki

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"ssi/internal/id"
)

// MaxRotations is the number of rotations that a node can miss and still authenticate its peers.
const MaxRotations = 8

// Rotation is the public result of replacing the CA. It lets nodes switch to the new CA in any order and at any time.
type Rotation struct {
	CA *CA
	// links are the keys of the recent CAs, each certified by its predecessor, oldest first. With them, a node that
	// has not switched accepts the nodes that have.
	links []*x509.Certificate
	// nodes are the certificates that CA issued for the existing node keys. With them, a node that has switched
	// accepts the nodes that have not, without trusting the old CA.
	nodes map[id.Node]*x509.Certificate
}

// Rotate creates the successor of k, which certifies the keys of the given node certificates and no others. previous
// is the rotation that created k, or nil.
func (k *CAKey) Rotate(previous *Rotation, certs []*x509.Certificate, now time.Time) (*CAKey, *Rotation, error) {
	next, err := newAuthority(k.Name, k.Cluster, now)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, next.Cert, k.Cert, next.Cert.PublicKey, k.key)
	if err != nil {
		return nil, nil, fmt.Errorf("certify the new CA: %w", err)
	}
	link, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, nil, fmt.Errorf("certify the new CA: %w", err)
	}
	r := &Rotation{CA: &next.CA, links: []*x509.Certificate{link}, nodes: map[id.Node]*x509.Certificate{}}
	if previous != nil {
		r.links = slices.Concat(previous.links[max(0, len(previous.links)+1-MaxRotations):], r.links)
	}
	for _, old := range certs {
		who, err := IdentityOf(old)
		if err != nil {
			return nil, nil, err
		}
		key, _ := old.PublicKey.(ed25519.PublicKey) // Issue refuses an empty key
		// Revocation compares NotBefore, so it must not change.
		if der, err = next.Issue(who.Node, who.Role, key, old.NotBefore.Add(ClockTolerance)); err != nil {
			return nil, nil, err
		}
		if r.nodes[who.Node], err = x509.ParseCertificate(der); err != nil {
			return nil, nil, fmt.Errorf("renew the certificate of node %d: %w", who.Node, err)
		}
	}
	return next, r, nil
}

// Marshal encodes r as PEM certificates: the CA, the links and the nodes.
func (r *Rotation) Marshal() []byte {
	text := certPEM(r.CA.Cert.Raw)
	for _, link := range r.links {
		text = append(text, certPEM(link.Raw)...)
	}
	for n := id.Node(1); n.Valid(); n++ {
		if cert := r.nodes[n]; cert != nil {
			text = append(text, certPEM(cert.Raw)...)
		}
	}
	return text
}

// ParseRotation decodes the result of Marshal.
func ParseRotation(text []byte) (*Rotation, error) {
	block, rest := pem.Decode(text)
	if block == nil {
		return nil, errors.New("no PEM block CERTIFICATE")
	}
	ca, err := ParseCA(block.Bytes)
	if err != nil {
		return nil, err
	}
	r := &Rotation{CA: ca, nodes: map[id.Node]*x509.Certificate{}}
	for len(bytes.TrimSpace(rest)) > 0 {
		if block, rest = pem.Decode(rest); block == nil {
			return nil, errors.New("the last certificate is incomplete")
		}
		if err := r.add(block.Bytes); err != nil {
			return nil, err
		}
	}
	return r, nil
}

func (r *Rotation) add(der []byte) error {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return err
	}
	if cert.IsCA {
		r.links = append(r.links, cert)
		return nil
	}
	who, err := IdentityOf(cert)
	if err != nil {
		return err
	}
	if err := cert.CheckSignatureFrom(r.CA.Cert); err != nil {
		return fmt.Errorf("certificate of node %d: %w", who.Node, err)
	}
	r.nodes[who.Node] = cert
	return nil
}

// renewal returns the certificate that r has for the node and key of cert, or nil. r may be nil.
func (r *Rotation) renewal(cert *x509.Certificate) *x509.Certificate {
	who, err := IdentityOf(cert)
	if r == nil || err != nil {
		return nil
	}
	if next := r.nodes[who.Node]; next != nil && sameKey(next, cert) {
		return next
	}
	return nil
}

func sameKey(a, b *x509.Certificate) bool {
	return bytes.Equal(a.RawSubjectPublicKeyInfo, b.RawSubjectPublicKeyInfo)
}

// SameKey reports whether m and other have the same node key. A rotation keeps the key; joining again replaces it.
func (m Material) SameKey(other Material) bool { return sameKey(m.Cert, other.Cert) }

// Renew returns m under the CA of r. It fails if that CA has not certified the node's key.
func (m Material) Renew(r *Rotation) (Material, error) {
	m.CA, m.Rotation = r.CA, r
	if next := r.renewal(m.Cert); next != nil {
		m.Cert = next
	}
	return m, m.check()
}

// successor follows the links in a peer's chain, and returns the newest CA that descends from ca.
func successor(ca *x509.Certificate, chain []*x509.Certificate) *x509.Certificate {
	const firstLink = 2 // after the node's certificate and its CA
	for _, link := range chain[min(len(chain), firstLink):min(len(chain), firstLink+MaxRotations)] {
		if link.IsCA && link.CheckSignatureFrom(ca) == nil {
			ca = link
		}
	}
	return ca
}
