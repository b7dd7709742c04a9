package shared

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// after is the rules after changes, of which "+" shares a name and "-" does not.
func after(changes string) (rs rules, err error) {
	for c := range strings.FieldsSeq(changes) {
		if rs, err = rs.change(api.SocketRule{Name: c[1:], Shared: c[0] == '+'}); err != nil {
			break
		}
	}
	return rs, err
}

func TestRules(t *testing.T) {
	for _, c := range []struct {
		changes, name   string
		announced, want bool
	}{
		{"", "/run/postgresql/.s.PGSQL.5432", false, true},
		{"", "/run/postgresql/below/.s.PGSQL.5432", false, false},
		{"", "@/tmp/.X11-unix/X0", true, true},
		{"", "@service", false, false},
		{"", "@00a1f", true, false},
		{"", "127.0.0.1:80", false, false},
		{"+080/tcp", "[::1]:80", false, true},
		{"+80 -80", "[::1]:80", false, false},
		{"+/run/*/*", "/run/ssi/ssi.sock", false, false},
		{"+/var/run//a/", "/run/a", false, true},
		{"", "@9f3a61c07be2d845/bus/systemctl/system", true, false},
		{"", "@my/bus/server", true, true},
		{"+@s*", "@ssi/2/x", false, false},
		{"-@*", "@bus", true, false},
		{"-@* +@*", "@bus", true, true},
		{"+@*", "@service", false, false},
		{"+@service +@*", "@service", false, true},
		{"-/run/docker.sock", "/run/docker.sock", false, false},
		{"-/run/redis/a.sock", "/run/redis/b.sock", false, true},
		{"-/tmp/*/*", "/tmp/.X11-unix/X0", false, false},
		{"-/tmp/*/* +/tmp/.X11-unix/X0", "/tmp/.X11-unix/X0", false, true},
	} {
		rs, err := after(c.changes)
		testkit.Must(t, err)
		if got := rs.shares(c.name, c.announced); got != c.want {
			t.Errorf("after %q, %s is shared: %v", c.changes, c.name, got)
		}
	}
}

func TestBadRules(t *testing.T) {
	var many strings.Builder
	for port := range maxRules + 1 {
		fmt.Fprint(&many, " +", port+1)
	}
	for changes, says := range map[string]string{
		"+": "is not a socket name", "+0": "is not a socket name", "+65536": "is not a socket name", "+run/x": "is not a socket name", "+53/udp": "only TCP ports",
		"+@": "is not a valid pattern", "+/run/[": "is not a valid pattern", "+/run/a\x00": "is not a valid pattern",
		"+/srv/x": "neither in /run", "+/run/../etc/x": "neither in /run", "+/tmp": "neither in /run",
		"+/run/ssi/ssi.sock": "belongs to ssi", "+@" + strings.Repeat("x", maxName): "too long",
		"-80": "is not shared", many.String(): "256 rules",
	} {
		if _, err := after(changes); err == nil || errno.KindOf(err) == errno.Other || !strings.Contains(err.Error(), says) {
			t.Errorf("%.40q: %v, want %q", changes, err, says)
		}
	}
}

func TestChoose(t *testing.T) {
	one, two, own := far{&Offer{}, 1}, far{&Offer{}, 2}, far{&Offer{Several: true}, 3}
	for i, c := range []struct {
		offers    []far
		has, want id.Node
	}{
		{nil, 1, 0}, {[]far{two}, 0, 2}, {[]far{two}, 1, 2}, {[]far{one, two}, 2, 2}, {[]far{one, two}, 0, 0},
		{[]far{own}, 0, 0}, {[]far{one, own}, 1, 0},
	} {
		if got, ok := choose(c.offers, c.has); got.node != c.want || ok != (c.want != 0) {
			t.Errorf("case %d: node %d, want %d", i, got.node, c.want)
		}
	}
}

// FuzzRules: what is taken as a rule stays the same when it is taken again, and shares itself.
func FuzzRules(f *testing.F) {
	for _, name := range []string{"80", "@a*", "/var/run/[a-z]", "/tmp/../x"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		if rs, err := rules(nil).change(api.SocketRule{Name: name, Shared: true}); err == nil {
			if again, _ := canonical(rs[0].Name); again != rs[0].Name || !rs.shares(again, true) {
				t.Errorf("%q is %q, and then %q", name, rs[0].Name, again)
			}
		}
	})
}
