package stdio

import (
	"os"
	"testing"

	"ssi/internal/pty"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

// In `onnode 2 cat file | less`, the pager can enter raw mode before the command's terminal reports its first modes.
func TestCallerTTYKeepsModesOfPager(t *testing.T) {
	master, slave, err := pty.Open()
	testkit.Must(t, err)
	defer master.Close()
	original, err := pty.Modes(slave)
	testkit.Must(t, err)
	tty := NewCallerTTY(slave, *original, func(*os.File) bool { return true }, nil)
	raw := pty.Raw(*original)
	testkit.Must(t, pty.SetModes(slave, raw))
	tty.SetModes(protocol.TermOf(original))
	tty.Close()
	if got, err := pty.Modes(master); err != nil || got.Lflag != raw.Lflag {
		t.Errorf("the modes are %+v (%v), want %+v", got, err, raw)
	}
}
