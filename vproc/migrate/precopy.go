package migrate

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"time"

	"ssi/internal/errno"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// errPrecopy ends an attempt so that the process runs during pre-copy.
var errPrecopy = errors.New("pre-copy must run first")

// precopy is the pre-copy state of a source.
type precopy struct {
	*image.Precopy
	opening []byte
}

// sendAhead sends memory while the process runs. Its errors are errno.Stale, which allows a retry without pre-copy.
func (m *source) sendAhead() error {
	if err := m.open(m.pre.opening, m.pre.Process); err != nil {
		return errno.New(errno.Stale, "", 0, "%w", err)
	}
	w, err := m.writeHead(m.pre.Process)
	if _, err = m.expect(frameNeedInodes, err); err == nil {
		began := time.Now()
		if _, err = m.expect(frameStaged, m.pre.Write(w)); err == nil {
			m.rates.record(m.To, m.pre.Sent, began)
		}
	}
	if m.result.Ahead = m.pre.Sent; err != nil {
		return errno.New(errno.Stale, "", 0, "%w", err)
	}
	return nil
}

// checkUnchanged fails if the request or the children have changed since the target created the process.
func (c precopy) checkUnchanged(p *image.Process, opening []byte) error {
	if !bytes.Equal(opening, c.opening) || !sameChildren(p, c.Process) {
		return errno.New(errno.Stale, "", 0, "its children or terminal changed during pre-copy; try again")
	}
	return nil
}

// stage receives pre-copied memory, closes r, and returns the Restorer for the final image.
func (t *target) stage(r *image.Restorer, p *inject.Process) (*image.Restorer, error) {
	defer r.Close()
	staging, err := r.Stage(p)
	if err != nil {
		return nil, err
	}
	_, err = t.stream.Write(protocol.Frame(frameStaged))
	poll.KeepPolling()
	in, failed := image.ReadHead(t.stream)
	if err = cmp.Or(err, failed); err != nil {
		return nil, fmt.Errorf("receive the image after pre-copy: %w", err)
	}
	next, err := t.prepare(p.PID, in)
	if err == nil {
		next.Staging = staging
	}
	return next, err
}
