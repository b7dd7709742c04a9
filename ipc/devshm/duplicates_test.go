package devshm

import "testing"

func TestPageOf(t *testing.T) {
	for _, c := range []struct {
		after, want string
		size, left  uint64
	}{{"", "abc", 0, 0}, {"", "ab", 2, 1}, {"b", "c", 2, 0}, {"a", "bc", 2, 0}, {"c", "", 2, 0}} {
		all := []*Name{{Name: []byte("c")}, {Name: []byte("a")}, {Name: []byte("b")}}
		reply := pageOf(all, &Request{Name: []byte(c.after), Size: c.size})
		var got []byte
		for _, n := range reply.GetNames() {
			got = append(got, n.GetName()...)
		}
		if string(got) != c.want || reply.GetCount() != c.left {
			t.Errorf("%+v: got %q, and %d remain", c, got, reply.GetCount())
		}
	}
}
