package holder

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// A list that cannot be written must not be read as empty, or as the previous list.
func TestUnwrittenListIsUnreadable(t *testing.T) {
	path, list := filepath.Join(t.TempDir(), "list"), List{Lost: []Set{{}}}
	var limit unix.Rlimit
	testkit.Must(t, unix.Getrlimit(unix.RLIMIT_FSIZE, &limit))
	for range 2 {
		testkit.Must(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Max: limit.Max}))
		failed := list.write(path)
		testkit.Must(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &limit))
		if got, err := readList(path); failed == nil || err == nil {
			t.Errorf("write: %v; read: %v, %v; want two errors", failed, got, err)
		}
		testkit.Must(t, list.write(path))
		if got, err := readList(path); err != nil || len(got.Lost) != 1 {
			t.Errorf("read: %v, %v; want %v", got, err, list)
		}
	}
}
