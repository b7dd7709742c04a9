package web

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"ssi/cluster/pki"
	"ssi/cluster/registry"
	"ssi/internal/errno"
)

const (
	keySecrets = "/sys/secret/web"
	year       = 365 * 24 * time.Hour
)

// secrets is the value of keySecrets. The authority is not that of the nodes, for browsers know no Ed25519.
type secrets struct {
	CA      []byte `json:"ca"`     // DER
	CAKey   []byte `json:"ca_key"` // SEC 1
	Session string `json:"session"`
	Metrics string `json:"metrics"`
}

func newSecrets(cluster string, now time.Time) (s secrets, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return s, err
	}
	ca := &x509.Certificate{Subject: pkix.Name{Organization: []string{"ssi"}, CommonName: cluster},
		NotBefore: now.Add(-pki.ClockTolerance), NotAfter: now.Add(50 * year), KeyUsage: x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, BasicConstraintsValid: true, IsCA: true,
		MaxPathLenZero: true}
	s = secrets{Session: rand.Text(), Metrics: rand.Text()}
	if s.CA, err = x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key); err == nil {
		s.CAKey, err = x509.MarshalECPrivateKey(key)
	}
	return s, err
}

// issue makes a certificate for host names and addresses.
func (s secrets) issue(names []string, now time.Time) (*tls.Certificate, error) {
	ca, err1 := x509.ParseCertificate(s.CA)
	signer, err2 := x509.ParseECPrivateKey(s.CAKey)
	key, err3 := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, err
	}
	leaf := &x509.Certificate{Subject: pkix.Name{CommonName: "ssi web view"}, NotBefore: now.Add(-pki.ClockTolerance),
		NotAfter: now.Add(year), KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: ca.ExtKeyUsage}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			leaf.IPAddresses = append(leaf.IPAddresses, ip)
		} else {
			leaf.DNSNames = append(leaf.DNSNames, name)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, leaf, ca, key.Public(), signer)
	if err == nil {
		leaf, err = x509.ParseCertificate(der)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// secrets is those that this node knows; the zero value lets nobody in.
func (s *Service) secrets() (all secrets, revision uint64) {
	if e, err := s.Cluster.Registry().Stale().Get(keySecrets); err == nil {
		revision = e.Mod
		_ = json.Unmarshal(e.Value, &all) // else they are made anew
	}
	return all, revision
}

// changeSecrets makes them if there are none, and has change, if any, do its work.
func (s *Service) changeSecrets(ctx context.Context, change func(*secrets)) (secrets, error) {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	for {
		err := s.Cluster.Barrier(ctx)
		all, revision := s.secrets()
		if err == nil && all.CA == nil {
			all, err = newSecrets(s.Cluster.Identity().Name, time.Now())
		} else if err == nil && change == nil {
			return all, nil
		}
		if change != nil {
			change(&all)
		}
		if b, _ := json.Marshal(all); err == nil { // plain data
			_, err = s.Cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(keySecrets, revision)},
				registry.PutOp(keySecrets, b, 0))
		}
		if err == nil {
			return all, nil
		} else if !errno.Is(err, errno.Exists) { // else another node was first
			return secrets{}, fmt.Errorf("the keys of the web view: %w", err)
		}
	}
}
