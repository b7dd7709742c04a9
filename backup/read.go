package backup

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"strings"

	"ssi/backup/pax"
	"ssi/cluster/registry"
)

const (
	maxManifest = 1 << 20
	maxRevision = 1 << 62
	readSize    = 64 << 10
)

var errDamaged = errors.New("it is damaged")

// Reader reads a snapshot. Nothing of it is to be believed until Files has returned without an error.
type Reader struct {
	Summary
	Registry *registry.Store // of a cluster that is restored from it

	in  *bufio.Reader
	sum hash.Hash
}

// NewReader reads the manifest and the registry.
func NewReader(in io.Reader) (*Reader, error) {
	r := &Reader{in: bufio.NewReaderSize(in, readSize), sum: sha256.New()}
	switch first, err := r.in.Peek(pax.Block); {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err
	case len(first) == 0:
		return nil, errors.New("it is empty")
	case !bytes.HasPrefix(first, []byte(manifestName+"\x00")):
		return nil, errors.New("not an ssi snapshot; if it is compressed or encrypted, decode it into a pipe")
	}
	text, err := r.text(manifestName, maxManifest)
	if err != nil {
		return nil, r.explain(err)
	}
	switch err := json.Unmarshal(text, &r.Snapshot); {
	case r.Format > format:
		return nil, fmt.Errorf("it has format %d, and this ssi reads %d; use version %.40q or a later one", r.Format,
			format, r.Version)
	case err != nil || r.Format < 1 || !r.Node.Valid() || r.Revision > maxRevision:
		return nil, errors.New("not an ssi snapshot, or its manifest is damaged")
	}
	if text, err = r.text(registryName, maxRegistry); err != nil {
		return nil, r.explain(err)
	}
	if r.Registry, err = decodeRegistry(bytes.NewReader(text), r.Revision); err != nil {
		return nil, fmt.Errorf("its registry is damaged: %w; use another copy", err)
	}
	return r, nil
}

// summed reads for the checksum.
type summed struct{ *Reader }

func (r summed) Read(b []byte) (int, error) {
	n, err := r.in.Read(b)
	r.sum.Write(b[:n])
	r.Bytes += int64(n)
	return n, err
}

func (r *Reader) text(name string, limit int64) (text []byte, err error) {
	err = pax.Read(summed{r}, func(f *pax.File, data io.Reader) (err error) {
		if f.Path != name || f.Size > limit {
			return fmt.Errorf("%w: it lacks %s", errDamaged, name)
		}
		text, err = io.ReadAll(data)
		return err
	})
	return text, err
}

// Files reads the rest, and checks all. add gets the files, whose root is "."; it may be nil.
func (r *Reader) Files(add func(*pax.File, io.Reader) error) error {
	for {
		if next, _ := r.in.Peek(len(sumName) + 1); string(next) == sumName+"\x00" { // an error comes again
			return r.explain(r.check())
		}
		if err := pax.Read(summed{r}, func(f *pax.File, data io.Reader) error {
			if !inRoot(&f.Path) || f.Type() == 0 && !inRoot(&f.Link) {
				return fmt.Errorf("%w: %.200q is not a file in the saved root", errDamaged, f.Path)
			}
			if add == nil {
				return nil
			}
			return add(f, data)
		}); err != nil {
			return r.explain(err)
		}
	}
}

// inRoot makes a path of the archive one of the root, if it is.
func inRoot(path *string) (ok bool) {
	if *path == filesName {
		*path = "."
		return true
	}
	*path, ok = strings.CutPrefix(*path, filesName+"/")
	return ok
}

// check reads the tail. Zeros may follow, as on a tape.
func (r *Reader) check() error {
	r.SHA256 = hex.EncodeToString(r.sum.Sum(nil))
	got, err := io.ReadAll(io.LimitReader(summed{r}, tailSize+readSize))
	switch {
	case err != nil:
		return err
	case len(got) < tailSize:
		return io.ErrUnexpectedEOF
	case !bytes.Equal(got[:tailSize], tail(r.SHA256, r.Time)):
		return fmt.Errorf("%w: its checksum is wrong", errDamaged)
	case len(bytes.Trim(got[tailSize:], "\x00")) > 0:
		return fmt.Errorf("%w: unexpected data after its end", errDamaged)
	}
	return nil
}

func (r *Reader) explain(err error) error {
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, io.EOF):
		return fmt.Errorf("it is truncated after %d bytes; use another copy", r.Bytes)
	case errors.Is(err, pax.ErrHeader):
		return fmt.Errorf("%w before byte %d: %w; use another copy", errDamaged, r.Bytes, err)
	case errors.Is(err, errDamaged):
		return fmt.Errorf("%w; use another copy", err)
	}
	return err
}
