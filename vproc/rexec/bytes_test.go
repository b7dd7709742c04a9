package rexec

import (
	"encoding/hex"
	"encoding/json"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/wire"
	"ssi/vproc/rexec/protocol"
)

// TestBytesStay: released versions read and write these bytes.
func TestBytesStay(t *testing.T) {
	b := protocol.Session{Token: [protocol.TokenSize]byte{1, 2, 3, 15: 9}, Caller: 70000, Inode: 1 << 40}
	opening := sample(true)
	opening.Session = b
	whole, err := opening.Append(nil)
	testkit.Must(t, err)
	withTTY := sample(false)
	withTTY.Session, withTTY.TTY = b, &api.TTY{Term: *opening.Term, Files: 5, Background: true}
	ttyToo, err := withTTY.Append(nil)
	testkit.Must(t, err)
	c := &command{req: &protocol.Request{Session: b}, from: 300}
	for _, m := range []struct {
		name, want string
		got        []byte
	}{
		{"request", "0000008901c20000000100000002000000030000000400000000040000000000000000000000000000000500060102030000000000000000000000000900011170000001000000000000040202766900000103413d62042f746d700000000700000000000000000001000000000000000000000000000000000000000000000000000000000000000000000000", whole},
		{"request with a tty", "00000089014201020300000000000000000000000009000111700000010000000000c5000000010000000200000003000000040000000004000000000000000000000000000000050006040202766900000103413d62042f746d700000000700000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000", ttyToo},
		{"resumption", "9300002801020300000000000000000000000009000111700000010000000000000003e80000000200000000", protocol.ResumeRequest{Session: b, UID: 1000, Received: 1 << 33}.Frame()},
		{"exit", "0100002000011170000001000000000000000001fffffffffffffffe0000010000000000", protocol.Message(protocol.MsgExit, wire.Append(nil, proc.Exit{PID: 70000, Status: 256, UserTime: 1, SystemTime: -2, MaxRSS: 1 << 40})...)},
		{"ask", "0b00001e012c01020300000000000000000000000009000111700000010000000000", c.queryMessage()},
		{"info", "100000150ffffffffa00011170000003e80004000000000000", protocol.InfoFrame(&sys.Siginfo{Signal: 15, Code: -6, PID: 70000, UID: 1000, Value: 1 << 50})},
		{"failure", "0b000006ff08012c6e6f", protocol.Failf(errno.Fenced, 300, "no").Frame()},
		{"end", "0a000003000b01", protocol.ExitFrame(unix.WaitStatus(0x8b))},
		{"process", "080000050001117001", protocol.PIDMessage(protocol.MsgPlaceholder, 70000, true)},
	} {
		if got := hex.EncodeToString(m.got); got != m.want {
			t.Errorf("%s: %s, want %s", m.name, got, m.want)
		}
	}
}

// Released versions write these JSON keys in journals and shrink requests.
func TestReleasedCallerKeys(t *testing.T) {
	var got shrinkRequest
	testkit.Must(t, json.Unmarshal([]byte(`{"Charge":{"PID":7,"Moved":true,"Heir":true}}`), &got))
	if c := got.Caller; c.PID != 7 || !c.Migrated || !c.Forwarder {
		t.Errorf("decoded %+v", c)
	}
}
