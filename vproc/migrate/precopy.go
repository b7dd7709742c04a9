package migrate

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/errno"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
)

// errPrecopy says that a process is to go on for that.
var errPrecopy = errors.New("its memory is sent first")

// precopy is that part of a departure.
type precopy struct {
	*image.Precopy
	opening []byte
}

// sendAhead sends memory while the process runs. An error is errno.Stale: the move may be made without.
func (m *source) sendAhead() error {
	_, _ = m.stream.Write(m.pre.opening) // what follows fails then, too
	w, err := image.WriteHead(m.stream, m.pre.Process)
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

// fits fails unless the target has made the process as it would now.
func (c precopy) checkUnchanged(p *image.Process, opening []byte) error {
	if !bytes.Equal(opening, c.opening) ||
		!slices.EqualFunc(p.Children, c.Children, func(a, b *image.Child) bool { return proto.Equal(a, b) }) {
		return errno.New(errno.Stale, "", 0, "its children or its terminal have changed")
	}
	return nil
}

// stage takes memory that is sent ahead, and prepares for the rest; r is closed.
func (t *target) stage(r *image.Restorer, p *inject.Process) (*image.Restorer, error) {
	defer r.Close()
	staging, err := r.Stage(p)
	if err != nil {
		return nil, err
	}
	_, err = t.stream.Write(protocol.Frame(frameStaged))
	in, failed := image.ReadHead(t.stream)
	if err = cmp.Or(err, failed); err != nil {
		return nil, fmt.Errorf("after its memory: %w", err)
	}
	next, err := t.prepare(p.PID, in)
	if err == nil {
		next.Staging = staging
	}
	return next, err
}
