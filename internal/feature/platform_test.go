package feature

import (
	"testing"
	"testing/fstest"

	"ssi/internal/testkit"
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

func TestSELinuxUnloaded(t *testing.T) {
	for config, want := range map[string]bool{"": false, "# SELINUX=enforcing\nSELINUX=disabled\n": false,
		"# comment\nSELINUX=enforcing\nSELINUXTYPE=default\n": true, "SELINUX=permissive": true} {
		root := fstest.MapFS{"etc/selinux/config": {Data: []byte(config)}}
		if got := SELinuxUnloaded(root); got != want || (len(platformIn(root, "amd64")) == 1) != want {
			t.Errorf("%q: got %v and %+v", config, got, platformIn(root, "amd64"))
		}
		if root["sys/fs/selinux/enforce"] = (&fstest.MapFile{Data: []byte("0")}); SELinuxUnloaded(root) {
			t.Errorf("%q: the loaded policy is not noticed", config)
		}
	}
}

// A system that is not running is judged by its configuration.
func TestUnsupportedInImage(t *testing.T) {
	root := t.TempDir()
	before := len(Unsupported(root))
	testkit.WriteFile(t, root+"/etc/selinux/config", "SELINUX=enforcing\n", 0o644)
	if lines := Unsupported(root); len(lines) != before+1 {
		t.Errorf("%q", lines)
	}
}
