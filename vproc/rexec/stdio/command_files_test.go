package stdio

import (
	"errors"
	"testing"

	"ssi/internal/testkit"
)

// A session leader that exits without reading its messages resets the connection. Its last message must still arrive.
func TestPeekControlAfterReset(t *testing.T) {
	control, leader, err := openControl()
	testkit.Must(t, err)
	defer control.Close()
	_, err = control.Write([]byte("unread"))
	testkit.Must(t, err)
	_, err = leader.WriteString("failed")
	testkit.Must(t, errors.Join(err, leader.Close()))
	b := make([]byte, 16)
	if n, err := (&Files{Control: control}).PeekControl(b); err != nil || string(b[:n]) != "failed" {
		t.Errorf("got %q, %v", b, err)
	}
}
