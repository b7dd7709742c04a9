package mounts

import (
	"slices"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
)

func TestLinesOf(t *testing.T) {
	lines, err := linesOf(`LABEL=root / ext4 defaults
LABEL=home /home ext4 defaults
LABEL=two /srv/two ext4 node=2
LABEL=three /srv/three ext4 node=3
filer:/srv /srv nfs defaults
LABEL=scratch /scratch ext4 local
nonsense
`, 2)
	var dirs []string
	for _, m := range lines {
		dirs = append(dirs, m.Dir)
	}
	if err == nil || !slices.Equal(dirs, []string{"/srv", "/srv/two", "/scratch"}) {
		t.Errorf("%q, %v", dirs, err)
	}
	if local := LocalDirs(lines); !slices.Contains(local, "/scratch") || slices.Contains(local, "/srv") {
		t.Errorf("local: %q", local)
	}
}

func TestExternalTables(t *testing.T) {
	lines, err := linesOf("other:/a /a nfs ro\n", 1)
	testkit.Must(t, err)
	var got []string
	for _, l := range withExternal(lines, []api.Storage{
		{Dir: "/a", Kind: api.StorageExternal, Source: "filer:/a", Type: "nfs"},
		{Dir: "/b c", Kind: api.StorageExternal, Source: "filer:/b", Type: "nfs"},
		{Dir: "/d", Kind: api.StorageShared},
	}) {
		got = append(got, l.String())
	}
	if want := []string{"other:/a /a nfs ro 0 0", `filer:/b /b\040c nfs defaults 0 0`}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
