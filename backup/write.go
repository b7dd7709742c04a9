package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"time"

	"golang.org/x/sys/unix"

	"ssi/backup/pax"
	"ssi/backup/pull"
	"ssi/cluster/registry"
	"ssi/internal/api"
)

const (
	// format is raised by what an earlier version would restore wrongly.
	format = 1

	manifestName = "manifest.json"
	registryName = "registry.json"
	filesName    = "root"
	sumName      = "sha256"
	// tailSize is that of the member with the checksum, and of the end of the archive.
	tailSize = 4 * pax.Block
)

// Summary is what is known of a whole snapshot.
type Summary struct {
	api.Snapshot
	Bytes  int64  `json:"bytes"`
	SHA256 string `json:"sha256"`
}

// Save has the node daemon take a snapshot, and writes it. After an error, what was written has no checksum.
func Save(ctx context.Context, daemon *api.Client, p api.SnapshotParams, w io.Writer) (s Summary, err error) {
	conn, err := daemon.Upgrade(ctx, api.MethodSnapshot, p, &s.Snapshot)
	if err != nil {
		return s, err
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if err = s.write(w, &pull.Receiver{Conn: conn}); errors.Is(err, pull.ErrLost) {
		err = errors.New("the ssi daemon of this machine has ended; try again")
	}
	return s, err
}

func (s *Summary) write(w io.Writer, members io.WriterTo) error {
	sum := sha256.New()
	n, err := members.WriteTo(io.MultiWriter(w, sum))
	if err != nil {
		return err
	}
	s.Bytes, s.SHA256 = n+tailSize, hex.EncodeToString(sum.Sum(nil))
	_, err = w.Write(tail(s.SHA256, s.Time))
	return err
}

func tail(sum string, t time.Time) []byte {
	var b bytes.Buffer
	_ = writeText(&b, sumName, t, []byte(sum+"\n")) // into memory
	return append(b.Bytes(), make([]byte, 2*pax.Block)...)
}

func writeHead(w io.Writer, m api.Snapshot, view registry.View) error {
	text, err := json.MarshalIndent(m, "", "  ")
	if err == nil {
		err = writeText(w, manifestName, m.Time, append(text, '\n'))
	}
	if err == nil {
		text, err = encodeRegistry(view)
	}
	if err == nil {
		err = writeText(w, registryName, m.Time, text)
	}
	return err
}

func writeText(w io.Writer, name string, t time.Time, text []byte) error {
	size := int64(len(text))
	return pax.Write(w, &pax.File{Path: name, Mode: unix.S_IFREG | 0o600, Mtime: t.Truncate(time.Second), Size: size,
		Extents: []pax.Extent{{To: size}}}, bytes.NewReader(text))
}
