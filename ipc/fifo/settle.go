package fifo

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/special"
	"ssi/ipc/relay"
)

// settlePoll is how often an open that waits for an earlier close checks whether it still has to.
const settlePoll = 20 * time.Millisecond

// settle orders an open after the close of this node's last writer: it waits until the readers' node has acknowledged
// that close. It does not wait while the readers' pipe is full, because on one machine that writer would still be
// blocked in write(2), and the open may be that of the process which is going to drain the pipe.
func (s *fifos) settle(ctx context.Context, f *fifo) error {
	s.mu.Lock()
	w := f.outlet
	s.mu.Unlock()
	closing := func() bool { return !s.busy(&f.writers) && w.Writerless() }
	if w == nil || !closing() {
		return nil
	}
	acknowledged, err := awaitClose(ctx, w.Done(), func() (bool, error) {
		if !closing() {
			return true, nil
		}
		var full wrapperspb.BoolValue
		err := s.host.Call(ctx, w.to, methodFull, wrapperspb.String(string(f.file)), &full)
		if errors.Is(err, iod.ErrGone) || errno.Is(err, errno.NotFound) { // the link is ending, or the node is older
			return false, nil
		}
		return full.Value, err
	})
	if acknowledged {
		return s.awaitOutlet(ctx, f, w)
	}
	return err
}

// awaitClose waits until done is closed or mayProceed reports true. If ctx ends first, it fails.
func awaitClose(ctx context.Context, done <-chan struct{}, mayProceed func() (bool, error)) (closed bool, _ error) {
	for {
		select {
		case <-done:
			return true, nil
		case <-ctx.Done():
			return false, context.Cause(ctx)
		case <-time.After(settlePoll):
		}
		if may, err := mayProceed(); may || err != nil {
			return false, err
		}
	}
}

// full tells a writers' node whether the pipe of the readers is full.
func (s *fifos) full(_ context.Context, file *wrapperspb.StringValue) (*wrapperspb.BoolValue, error) {
	f := s.get(special.File(file.GetValue()))
	defer s.put(f)
	s.mu.Lock()
	inlets := slices.Collect(maps.Keys(f.inlets))
	s.mu.Unlock()
	return wrapperspb.Bool(slices.ContainsFunc(inlets, (*relay.Link).Full)), nil
}
