package cfs

import (
	"slices"
	"testing"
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
	if local := localDirs(lines); !slices.Contains(local, "/scratch") || slices.Contains(local, "/srv") {
		t.Errorf("local: %q", local)
	}
}
