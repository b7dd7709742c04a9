package fifo

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// written detects a current or past writer without consuming data.
func TestWritten(t *testing.T) {
	for _, data := range []string{"", "data"} {
		path := t.TempDir() + "/fifo"
		testkit.Must(t, unix.Mkfifo(path, 0o600))
		r, err := unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK, 0)
		testkit.Must(t, err)
		before := written(r)
		w, err := os.OpenFile(path, os.O_WRONLY, 0)
		testkit.Must(t, err)
		during := written(r)
		_, err = w.WriteString(data)
		testkit.Must(t, errors.Join(err, w.Close()))
		if after := written(r); before || !during || !after {
			t.Errorf("%q: before, during and after the writer: %v, %v, %v", data, before, during, after)
		}
		b := make([]byte, 8)
		n, err := unix.Read(r, b)
		testkit.Must(t, errors.Join(err, unix.Close(r)))
		if string(b[:n]) != data {
			t.Errorf("read %q, want %q", b[:n], data)
		}
	}
}
