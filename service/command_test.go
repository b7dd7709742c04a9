package service

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
)

func TestMakeUnit(t *testing.T) {
	root := t.TempDir()
	c := Command{Argv: []string{"/bin/sh", "-c", "echo \"$HOME\" 100% \\ \n end"}, User: "www-data", Dir: "/srv/a%b"}
	testkit.Must(t, MakeUnit(root, "web", c, "any"))
	testkit.Must(t, MakeUnit(root, "web", c, "2")) // changes it
	b, err := os.ReadFile(filepath.Join(root, etc+wantedBy, "web.service"))
	testkit.Must(t, err)
	for _, want := range []string{
		`ExecStart="/bin/sh" "-c" "echo \"$$HOME\" 100%% \\ \n end"` + "\n", "[X-SSI]\nPlace=2\n", "User=www-data\nWorkingDirectory=/srv/a%%b\n", "Restart=always\n",
	} {
		if !strings.Contains(string(b), want) {
			t.Errorf("%q is missing in:\n%s", want, b)
		}
	}
	f, err := read(root, false)
	if testkit.Must(t, err); f.Units["web"].Place != "2" || len(f.Wrong) != 0 {
		t.Errorf("%+v", f)
	}
	testkit.WriteFile(t, filepath.Join(root, lib, "ssh.service"), "", 0o644)
	for _, bad := range []struct{ name, place, want string }{
		{"ssh", "any", "there is a service ssh already"}, {"a/b", "any", "not a valid service name"}, {"", "any", "not a valid service name"}, {"x", "there", "place"},
	} {
		if err := MakeUnit(root, bad.name, c, bad.place); err == nil || !strings.Contains(err.Error(), bad.want) {
			t.Errorf("%+v: %v", bad, err)
		}
	}
	if err := RemoveUnit(root, "ssh"); err == nil {
		t.Error("a service of a package is removed")
	}
	_, err = WritePlace(root, "web", api.ServiceUnit{Place: "3"}, Check{})
	testkit.Must(t, err)
	testkit.Must(t, RemoveUnit(root, "web"))
	if _, err := os.Stat(filepath.Join(root, etc, "web.service.d")); err == nil {
		t.Error("its place stays")
	}
	if err := RemoveUnit(root, "web"); err == nil {
		t.Error("it is removed twice")
	}
}
