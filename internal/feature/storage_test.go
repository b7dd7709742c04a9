package feature

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestStorage(t *testing.T) {
	const dep, builtin = "lib/modules/6.12/modules.dep", "lib/modules/6.12/modules.builtin"
	text := func(s string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(s)} }
	for _, c := range []struct {
		root   fstest.MapFS
		mirror bool
		want   string
	}{
		{fstest.MapFS{dep: text("kernel/fs/ocfs2/dlm/ocfs2_dlm.ko.xz:")}, false, "dlm missing"},
		{fstest.MapFS{builtin: text("kernel/fs/dlm/dlm.ko")}, false, "dlm ok"},
		{fstest.MapFS{"sys/module/dlm": {}, "usr/sbin/dlm_controld": {}}, false, "dlm warn"},
		{fstest.MapFS{dep: text("kernel/fs/dlm/dlm.ko.xz:")}, true, "dlm ok drbd missing drbd-utils missing"},
		{fstest.MapFS{"sys/module/drbd": {}, "sbin/drbdsetup": {}}, true, "dlm missing drbd ok drbd-utils ok"},
	} {
		var got []string
		for _, r := range storageIn(c.root, "6.12", c.mirror) {
			if got = append(got, r.Name, string(r.Level)); r.Failed() || r.Level != OK && r.Todo == "" {
				t.Errorf("%+v", r)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s, want %s", got, c.want)
		}
	}
}
