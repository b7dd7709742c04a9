package checkpoint

import (
	"bufio"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"ssi/vproc/image"
)

// A sealed image is magic, a version (1 byte), a salt, and records. A record is a size (4 bytes, big-endian) and that
// many bytes of AES-256-GCM. The key is derived from the cluster's key and the header, and the nonce is the number of
// the record. The content tells where it ends, so a truncation is noticed.
const (
	magic      = "ssi job image\n"
	version    = 1
	saltSize   = 32
	headerSize = len(magic) + 1 + saltSize
	maxRecord  = 256 << 10
	tagSize    = 16

	// KeySize is the size of the cluster's key in bytes.
	KeySize = 32
)

// IsSealed reports whether a file starts like the image of a job. It consumes nothing.
func IsSealed(r *bufio.Reader) bool {
	start, _ := r.Peek(len(magic)) // the next read reports any error
	return string(start) == magic
}

// sealer has the cipher of one image.
type sealer struct {
	cipher.AEAD
	records uint64
}

func newSealer(key, header []byte) (*sealer, error) {
	if len(key) != KeySize {
		return nil, errors.New("the cluster's key for checkpoints is invalid")
	}
	own, err := hkdf.Key(sha256.New, key, nil, string(header), KeySize)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(own)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	return &sealer{AEAD: aead}, err
}

func (s *sealer) nextNonce() []byte {
	s.records++
	return binary.BigEndian.AppendUint64(make([]byte, s.NonceSize()-8), s.records)
}

type sealWriter struct {
	*sealer
	to     io.Writer
	record []byte
}

// Seal starts a sealed image. Each write to the result makes at least one record.
func Seal(to io.Writer, key []byte) (io.Writer, error) {
	header := append([]byte(magic), make([]byte, 1+saltSize)...)
	header[len(magic)] = version
	_, _ = rand.Read(header[len(magic)+1:]) // never fails
	s, err := newSealer(key, header)
	if err == nil {
		_, err = to.Write(header)
	}
	return &sealWriter{sealer: s, to: to}, err
}

func (w *sealWriter) Write(b []byte) (n int, err error) {
	for part := range slices.Chunk(b, maxRecord-tagSize) {
		w.record = binary.BigEndian.AppendUint32(w.record[:0], uint32(len(part)+tagSize))
		w.record = w.Seal(w.record, w.nextNonce(), part, nil)
		if _, err := w.to.Write(w.record); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

type sealReader struct {
	*sealer
	from   io.Reader
	record []byte
	unread []byte // of record
	err    error
}

// Unseal returns the content of a sealed image.
func Unseal(from io.Reader, key []byte) (io.Reader, error) {
	header := make([]byte, headerSize)
	if _, err := io.ReadFull(from, header); err != nil {
		return nil, truncated(err)
	} else if string(header[:len(magic)]) != magic {
		return nil, errors.New("not the image of a job")
	} else if v := header[len(magic)]; v != version {
		return nil, fmt.Errorf("the image has version %d, but this ssi supports only version %d; upgrade ssi",
			v, version)
	}
	s, err := newSealer(key, header)
	return &sealReader{sealer: s, from: from, record: make([]byte, maxRecord)}, err
}

func (r *sealReader) Read(b []byte) (int, error) {
	for len(r.unread) == 0 && r.err == nil {
		r.unread, r.err = r.next()
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, r.err
}

func (r *sealReader) next() ([]byte, error) {
	var size uint32
	if err := binary.Read(r.from, binary.BigEndian, &size); err != nil {
		return nil, truncated(err)
	} else if size > maxRecord {
		return nil, fmt.Errorf("%w: a record of %d bytes is too long", image.ErrDamaged, size)
	}
	record := r.record[:size]
	if _, err := io.ReadFull(r.from, record); err != nil {
		return nil, truncated(err)
	}
	content, err := r.Open(record[:0], r.nextNonce(), record, nil)
	if err != nil {
		return nil, fmt.Errorf("%w, or was saved in another cluster", image.ErrDamaged)
	}
	return content, nil
}

func truncated(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: unexpected end of data", image.ErrDamaged)
	}
	return err
}
