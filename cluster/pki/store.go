package pki

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"ssi/internal/whole"
)

// Names of the files in the state directory (/var/lib/ssi).
const (
	FileCA       = "ca.crt"
	FileCert     = "node.crt"
	FileKey      = "node.key"
	FilePending  = "joining.key"  // of a join that has not succeeded yet
	FileRotation = "rotation.pem" // of the last CA rotation; overrides FileCA and FileCert
	maxPEMFile   = 256 << 10
)

// Material is what a node needs to prove who it is.
type Material struct {
	CA       *CA
	Cert     *x509.Certificate
	Key      ed25519.PrivateKey
	Rotation *Rotation // that created CA; nil if there was none, or if the node has just joined
}

// String names it; like its relatives below it keeps the key out of messages.
func (m Material) String() string { return "key and certificate of " + m.Cert.Subject.CommonName }

// LogValue is String.
func (m Material) LogValue() slog.Value { return slog.StringValue(m.String()) }

// Format is String, whatever the verb.
func (m Material) Format(s fmt.State, _ rune) { fmt.Fprint(s, m.String()) }

// check reports whether key and certificate belong together and the CA signed.
func (m Material) check() error {
	pub, ok := m.Cert.PublicKey.(ed25519.PublicKey)
	if !ok || !bytes.Equal(pub, m.Key.Public().(ed25519.PublicKey)) {
		return errors.New("the node's key and certificate do not match")
	}
	if err := m.Cert.CheckSignatureFrom(m.CA.Cert); err != nil {
		return fmt.Errorf("the node's certificate was not issued by the stored CA: %w", err)
	}
	return nil
}

// TLS is the certificate chain to present: the node's and the CA's, which a
// joiner needs to find what its token pins, then the links from earlier CAs.
func (m Material) TLS() *tls.Certificate {
	chain := [][]byte{m.Cert.Raw, m.CA.Cert.Raw}
	if m.Rotation != nil {
		for _, link := range m.Rotation.links {
			chain = append(chain, link.Raw)
		}
	}
	return &tls.Certificate{Certificate: chain, PrivateKey: m.Key, Leaf: m.Cert}
}

// Save writes ca.crt, node.crt and node.key into dir, the key last: who finds
// a key finds a complete set.
func (m Material) Save(dir string) error {
	key, err := marshalKey(m.Key)
	if err != nil {
		return err
	}
	if err := makeDir(dir); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(dir, FileRotation)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := m.saveCertificates(dir); err != nil {
		return err
	}
	if err := writeFile(filepath.Join(dir, FileKey), key); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(dir, FilePending)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// SaveRenewed stores the result of Renew. The first write switches the node atomically. The others are for releases
// that do not read FileRotation.
func (m Material) SaveRenewed(dir string) error {
	if err := writeFile(filepath.Join(dir, FileRotation), m.Rotation.Marshal()); err != nil {
		return err
	}
	return m.saveCertificates(dir)
}

func (m Material) saveCertificates(dir string) error {
	if err := writeFile(filepath.Join(dir, FileCA), certPEM(m.CA.Cert.Raw)); err != nil {
		return err
	}
	return writeFile(filepath.Join(dir, FileCert), certPEM(m.Cert.Raw))
}

// PendingKey is the key to join with: that of an earlier try which was cut off,
// so that its token can be used again (RetryWindow), or a new one, which it
// keeps in dir until Save.
func PendingKey(dir string) (ed25519.PrivateKey, error) {
	path := filepath.Join(dir, FilePending)
	text, err := readSecret(path)
	if err == nil {
		return parseKey(text)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	key, err := NewKey()
	if err != nil {
		return nil, err
	}
	if text, err = marshalKey(key); err != nil {
		return nil, err
	}
	if err := makeDir(dir); err != nil {
		return nil, err
	}
	return key, writeFile(path, text)
}

// Load reads what Save wrote. If the node never joined, the error is
// fs.ErrNotExist (node.key is missing).
func Load(dir string) (Material, error) {
	keyText, err := readSecret(filepath.Join(dir, FileKey))
	if err != nil {
		return Material{}, err
	}
	key, err := parseKey(keyText)
	if err != nil {
		return Material{}, fmt.Errorf("%s: %w", filepath.Join(dir, FileKey), err)
	}
	ca, err := LoadCA(dir)
	if err != nil {
		return Material{}, err
	}
	path := filepath.Join(dir, FileCert)
	der, err := readCert(path)
	if err != nil {
		return Material{}, err
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return Material{}, fmt.Errorf("%s is damaged: %w; restore it or join again", path, err)
	}
	m := Material{CA: ca, Cert: cert, Key: key}
	rotation, err := loadRotation(dir) // last, because SaveRenewed writes it first
	if err != nil {
		return Material{}, err
	}
	if rotation != nil {
		m, err = m.Renew(rotation)
	} else {
		err = m.check()
	}
	if err != nil {
		return Material{}, fmt.Errorf("%s: %w; restore the files or join again", dir, err)
	}
	return m, nil
}

// loadRotation reads FileRotation. It returns nil if the file does not exist.
func loadRotation(dir string) (*Rotation, error) {
	path := filepath.Join(dir, FileRotation)
	text, err := whole.Read(path, maxPEMFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	r, err := ParseRotation(text)
	if err != nil {
		return nil, fmt.Errorf("%s is damaged: %w; copy it from another node", path, err)
	}
	return r, nil
}

// LoadCA reads ca.crt.
func LoadCA(dir string) (*CA, error) {
	path := filepath.Join(dir, FileCA)
	der, err := readCert(path)
	if err != nil {
		return nil, err
	}
	ca, err := ParseCA(der)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return ca, nil
}

func certPEM(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func readCert(path string) ([]byte, error) {
	text, err := whole.Read(path, maxPEMFile)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, fmt.Errorf("%s is damaged: no PEM block CERTIFICATE; restore it or join again", path)
	}
	return block.Bytes, nil
}

// readSecret reads a file only if nobody but its owner can.
func readSecret(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if mode := info.Mode().Perm(); mode&0o077 != 0 {
		return nil,
			fmt.Errorf("%s can be read by others (mode %04o): chmod 600 it, "+
				"and join again if someone may have read it",
				path, mode)
	}
	return whole.Read(path, maxPEMFile)
}

func makeDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create state directory: %w", err)
	}
	return nil
}

func writeFile(path string, text []byte) error { return whole.Write(path, 0o600, text) }
