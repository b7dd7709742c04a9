package locktab

import (
	"math"
	"slices"
	"testing"

	"ssi/internal/api"
)

const kernelLocks = `1: FLOCK  ADVISORY  WRITE 7 00:2a:12 0 EOF
1: -> FLOCK  ADVISORY  WRITE 8 00:2a:12 0 EOF
2: POSIX  ADVISORY  READ 7 00:2a:12 3 9
3: OFDLCK ADVISORY  WRITE -1 00:2a:12 10 EOF
4: FLOCK  ADVISORY  READ 9 00:2ab:13 0 EOF
`

func TestParseLocks(t *testing.T) {
	want := []api.FileLock{
		{Mount: "/", Inode: 12, End: math.MaxInt64, PID: 7, Write: true, Flock: true},
		{Mount: "/", Inode: 12, Start: 3, End: 9, PID: 7},
		{Mount: "/", Inode: 12, Start: 10, End: math.MaxInt64, Write: true},
	}
	if got := parseLocks(kernelLocks, devices{"/": "00:2a"}); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestAppendLocks(t *testing.T) {
	locks := []api.FileLock{
		{Mount: "/", Inode: 5, Waiting: true, End: math.MaxInt64, PID: 1, Write: true},
		{Mount: "/", Inode: 5, End: 9, PID: 1},
		{Mount: "/", Inode: 5, Start: 3, End: 4, PID: 2},
		{Mount: "/", Inode: 5, Start: 6, End: 6, PID: 3},
		{Mount: "/", Inode: 6, Waiting: true, PID: 4, Write: true},
		{Mount: "/unmounted", Inode: 5, PID: 5},
	}
	const want = kernelLocks + `5: POSIX  ADVISORY  READ 1 00:2a:5 0 9
6: POSIX  ADVISORY  READ 2 00:2a:5 3 4
6: -> POSIX  ADVISORY  WRITE 1 00:2a:5 0 EOF
7: POSIX  ADVISORY  READ 3 00:2a:5 6 6
`
	if got := appendLocks([]byte(kernelLocks), locks, devices{"/": "00:2a"}); string(got) != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
