package config

import (
	"fmt"
	"testing"

	"ssi/internal/testkit"
)

func TestReloaded(t *testing.T) {
	const cfs = "root = 'cfs'\n"
	const disk = `[{dir = "/d", kind = "shared", servers = [1, 2]}]`
	const root = `[{dir = "/", kind = "shared", servers = [1, 2], devices = ["/dev/a"]}]`
	for _, c := range []struct{ from, to, now, reboot string }{
		{"", "classes = []\nlisten = '1985'", "[]", "[]"},
		{"", "time.serve = false\nname = 'A'", "[{time.serve true false}]", `[{name "" "A"}]`},
		{"", "root = 'nfs'\ntunnel = false", `[{tunnel true false} {root "local" "nfs"}]`, "[]"},
		{cfs, cfs + "tunnel = false\nstorage = " + disk, "[{storage [] " + disk + "}]", "[{tunnel true false}]"},
		{cfs, cfs + "storage = " + root, "[]", "[{storage [] " + root + "}]"},
		{cfs + "storage = " + disk, "", "[]", `[{root "cfs" "local"} {storage ` + disk + " []}]"},
	} {
		from, err := Parse("f", c.from)
		testkit.Must(t, err)
		to, err := Parse("f", c.to)
		testkit.Must(t, err)
		next := from.Reloaded(to)
		if now, reboot := fmt.Sprint(Changes(from, next)), fmt.Sprint(Changes(next, to)); now != c.now || reboot != c.reboot {
			t.Errorf("%q to %q: now %s, at reboot %s", c.from, c.to, now, reboot)
		}
	}
}
