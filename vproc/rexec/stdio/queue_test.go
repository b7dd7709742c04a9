package stdio

import (
	"testing"

	"ssi/vproc/rexec/protocol"
)

func TestInputQueue(t *testing.T) {
	q := newQueue(protocol.StdinWindow)
	if !q.Put(make([]byte, protocol.StdinWindow)) || q.Put([]byte{1}) {
		t.Error("the window is not kept")
	}
	data, end, _ := q.take()
	if len(data) != protocol.StdinWindow || end || q.Put([]byte{1}) {
		t.Error("what is being written does not count")
	}
	q.done(len(data))
	if !q.Put([]byte("x")) {
		t.Error("no room after all was written")
	}
	q.End()
	if data, end, _ = q.take(); string(data) != "x" || !end {
		t.Errorf("%q %v", data, end)
	}
	q.Close()
	if _, _, open := q.take(); open {
		t.Error("open after close")
	}
}
