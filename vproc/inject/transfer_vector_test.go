package inject

import (
	"fmt"
	"testing"

	"ssi/internal/testkit"
)

func TestRestOf(t *testing.T) {
	small := []iovec{{100, 10}, {200, 0}, {300, 20}}
	for _, c := range []struct {
		vector []iovec
		done   uint64
		want   []iovec
	}{
		{small, 3, []iovec{{103, 7}, {300, 20}}},
		{small, 10, []iovec{{300, 20}}},
		{small, 29, []iovec{{319, 1}}},
		{small, 30, nil},
		{[]iovec{{0, maxTransfer - 1}, {1 << 40, 5}, {1 << 41, 5}}, 8, []iovec{{8, maxTransfer - 9}, {1 << 40, 1}}},
		{[]iovec{{0, 1 << 32}}, maxTransfer, nil},
	} {
		testkit.Equal(t, fmt.Sprint(c.vector, " after ", c.done), restOf(c.vector, c.done), c.want)
	}
}
