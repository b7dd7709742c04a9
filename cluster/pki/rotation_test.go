package pki

import (
	"crypto/ed25519"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

func rotate(t testing.TB, ca *CAKey, previous *Rotation, nodes ...Material) (*CAKey, *Rotation) {
	t.Helper()
	var certs []*x509.Certificate
	for _, m := range nodes {
		certs = append(certs, m.Cert)
	}
	next, r, err := ca.Rotate(previous, certs, time.Now().Add(time.Hour))
	testkit.Must(t, err)
	r, err = ParseRotation(r.Marshal())
	testkit.Must(t, err)
	return next, r
}

func renew(t *testing.T, m Material, r *Rotation) Material {
	t.Helper()
	m, err := m.Renew(r)
	testkit.Must(t, err)
	return m
}

// meet returns the result of verifier's check of the chain that peer presents.
func meet(t *testing.T, verifier, peer Material, revoked func(Identity) bool) error {
	t.Helper()
	var chain []*x509.Certificate
	for _, der := range peer.TLS().Certificate {
		cert, err := x509.ParseCertificate(der)
		testkit.Must(t, err)
		chain = append(chain, cert)
	}
	_, _, err := NewCredentials(verifier, revoked).VerifyPeer(chain)
	return err
}

func TestNodesSwitchInAnyOrder(t *testing.T) {
	ca := newCA(t)
	first, stale := issue(t, ca, 1, time.Now()), issue(t, ca, 2, time.Now())
	current := first
	for missed := 1; missed <= MaxRotations+1; missed++ {
		next, r := rotate(t, ca, current.Rotation, current, stale)
		if next.Cluster != ca.Cluster || next.Name != ca.Name || next.Pin() == ca.Pin() {
			t.Fatalf("the new CA is %v, the old one %v", next, ca)
		}
		previous := current
		ca, current = next, renew(t, current, r)
		testkit.Must(t, meet(t, current, stale, nil))
		testkit.Must(t, meet(t, previous, renew(t, stale, r), nil))
		if err := meet(t, stale, current, nil); (err == nil) != (missed <= MaxRotations) {
			t.Errorf("a node that has missed %d rotations: %v", missed, err)
		}
	}
}

func TestOldCAIsUseless(t *testing.T) {
	old := newCA(t)
	one, two, left := issue(t, old, 1, time.Now()), issue(t, old, 2, time.Now()), issue(t, old, 3, time.Now())
	_, r := rotate(t, old, nil, one, two)
	one = renew(t, one, r)

	other, fork := rotate(t, old, nil)
	forked := renew(t, issue(t, other, 2, time.Now()), fork)
	renumbered, err := old.IssueMaterial(3, RoleNode, two.Key, time.Now())
	testkit.Must(t, err)
	for name, peer := range map[string]Material{"a node that was left out": left, "a new key": issue(t, old, 2, time.Now()),
		"another successor of the old CA": forked, "a renewed key under another number": renumbered} {
		if err := meet(t, one, peer, nil); !errors.Is(err, ErrNotSigned) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := left.Renew(r); err == nil {
		t.Error("a node that was left out has switched to the new CA")
	}

	revoked := func(who Identity) bool { return !who.NotBefore.After(two.Cert.NotBefore) }
	postdated, err := old.IssueMaterial(2, RoleNode, two.Key, time.Now().Add(time.Hour))
	testkit.Must(t, err)
	for name, peer := range map[string]Material{"old": two, "renewed": renew(t, two, r), "postdated": postdated} {
		if err := meet(t, one, peer, revoked); !errors.Is(err, ErrRevoked) {
			t.Errorf("the %s certificate of a revoked node: %v", name, err)
		}
	}
}

func TestInterruptedRenewal(t *testing.T) {
	ca, dir := newCA(t), t.TempDir()
	old := issue(t, ca, 1, time.Now())
	next, r := rotate(t, ca, nil, old)
	want := renew(t, old, r)
	testkit.Must(t, old.Save(dir))
	for _, file := range []struct {
		name string
		text []byte
	}{{FileRotation, r.Marshal()}, {FileCA, certPEM(r.CA.Cert.Raw)}, {FileCert, certPEM(want.Cert.Raw)}} {
		testkit.Must(t, writeFile(filepath.Join(dir, file.name), file.text))
		if got, err := Load(dir); err != nil || !got.Cert.Equal(want.Cert) || got.CA.Pin() != next.Pin() {
			t.Fatalf("after writing %s: %v", file.name, err)
		}
	}

	path := filepath.Join(dir, FileRotation)
	text := r.Marshal()
	testkit.Must(t, writeFile(path, text[:len(text)-40]))
	if _, err := Load(dir); err == nil || !strings.Contains(err.Error(), path+" is damaged") {
		t.Errorf("with a truncated file: %v", err)
	}

	testkit.Must(t, old.Save(dir))
	testkit.Must(t, want.SaveRenewed(dir))
	testkit.Must(t, os.Remove(path)) // as a release that ignores the file
	if got, err := Load(dir); err != nil || !got.Cert.Equal(want.Cert) {
		t.Errorf("without %s: %v", FileRotation, err)
	}

	testkit.Must(t, want.SaveRenewed(dir))
	joined := issue(t, newCA(t), 4, time.Now())
	testkit.Must(t, joined.Save(dir))
	if got, err := Load(dir); err != nil || !got.Cert.Equal(joined.Cert) {
		t.Errorf("after joining another cluster: %v", err)
	}
}

func TestLargestRotationFits(t *testing.T) {
	ca, err := NewCA(strings.Repeat("n", MaxClusterName), time.Now())
	testkit.Must(t, err)
	var nodes []Material
	for n := id.Node(1); n.Valid(); n++ {
		nodes = append(nodes, issue(t, ca, n, time.Now()))
	}
	_, r := rotate(t, ca, nil, nodes...)
	if size := len(r.Marshal()); size > maxPEMFile/2 {
		t.Errorf("the rotation has %d bytes", size)
	}
	last := nodes[len(nodes)-1]
	if !renew(t, last, r).Cert.PublicKey.(ed25519.PublicKey).Equal(last.Key.Public()) {
		t.Error("the last node has another key")
	}
}

func FuzzParseRotation(f *testing.F) {
	ca := newCA(f)
	_, r := rotate(f, ca, nil, issue(f, ca, 1, time.Now()))
	f.Add(r.Marshal())
	f.Fuzz(func(t *testing.T, text []byte) {
		if r, err := ParseRotation(text); err == nil {
			_, err = ParseRotation(r.Marshal())
			testkit.Must(t, err)
		}
	})
}
