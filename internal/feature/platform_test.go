package feature

import (
	"testing"
	"testing/fstest"
)

func TestPlatform(t *testing.T) {
	for _, test := range []struct{ arch, enforce, want string }{
		{"amd64", "", ""}, {"amd64", "0", ""}, {"amd64", "1", "SELinux "}, {"arm64", "", "processor "}, {"arm64", "1\n", "processor SELinux "},
	} {
		root, got := fstest.MapFS{}, ""
		if test.enforce != "" {
			root["sys/fs/selinux/enforce"] = &fstest.MapFile{Data: []byte(test.enforce)}
		}
		for _, r := range platformIn(root, test.arch) {
			got += r.Name + " "
		}
		if got != test.want {
			t.Errorf("%+v: %q", test, got)
		}
	}
}
