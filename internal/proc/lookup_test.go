package proc

import (
	"os"
	"slices"
	"testing"

	"ssi/internal/testkit"
)

func TestLookup(t *testing.T) {
	a, b := t.TempDir(), t.TempDir()
	for _, f := range []string{a + "/x", b + "/x"} {
		testkit.Must(t, os.WriteFile(f, nil, 0o755))
	}
	testkit.Must(t, os.Mkdir(a+"/d", 0o755))
	for _, c := range []struct {
		name, path, dir string
		want            []string
	}{
		{"x", a + ":" + b, "/", []string{a + "/x", b + "/x"}},
		{"x", "/no/such:" + b, "/", []string{b + "/x"}},
		{"x", "", a, []string{"./x"}},
		{"d", a, "/", nil},
		{"./y", a, "/", []string{"./y"}},
		{"y", a, "/", nil},
	} {
		if got := (&Spec{Argv: []string{c.name}, Env: []string{"PATH=" + c.path}}).Command().Existing(c.dir).Files; !slices.Equal(got, c.want) {
			t.Errorf("%s in %q: %q, want %q", c.name, c.path, got, c.want)
		}
	}
}
