package service

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
)

// linked begins the text of a file that is a link to another one.
const linked = "-> "

// generate runs the generator for files below a root, and returns what it found and the conditions it wrote.
func generate(t *testing.T, far bool, files map[string]string) (f found, conditions map[string]string) {
	t.Helper()
	root, to := t.TempDir(), t.TempDir()
	for name, text := range files {
		path := filepath.Join(root, name)
		if target, ok := strings.CutPrefix(text, linked); ok {
			testkit.Must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.Symlink(target, path)))
			continue
		}
		testkit.WriteFile(t, path, text, 0o644)
	}
	testkit.Must(t, Generate(root, to, far, false))
	b, err := os.ReadFile(filepath.Join(root, foundFile))
	testkit.Must(t, err)
	testkit.Must(t, json.Unmarshal(b, &f))
	for i, w := range f.Wrong {
		f.Wrong[i] = strings.ReplaceAll(w, root, "")
	}
	written, err := filepath.Glob(to + "/*/50-ssi-place.conf")
	testkit.Must(t, err)
	conditions = map[string]string{}
	for _, file := range written {
		b, err := os.ReadFile(file)
		testkit.Must(t, err)
		_, text, _ := strings.Cut(string(b), "[Unit]\n")
		conditions[strings.TrimSuffix(filepath.Base(filepath.Dir(file)), ".d")] = text
	}
	return f, conditions
}

// mayStart is the condition of a unit that starts if a service may run.
func mayStart(unit, service, more string) string {
	text := "ConditionPathExists=" + flagDir + "/" + service + "\n" + more
	if strings.HasSuffix(unit, ".service") {
		text += "[Service]\nExecCondition=+/usr/bin/test -e " + flagDir + "/" + service + "\n"
	}
	return text
}

const lib, etc = "usr/lib/systemd/system/", "etc/systemd/system/"

// Each node runs what belongs to it, and skips what the node of the root runs.
func TestOthers(t *testing.T) {
	files := map[string]string{
		lib + "ssh.service": "", lib + "ssh.socket": "", lib + "systemd-journald.service": "", lib + "getty@.service": "", lib + "local-fs.target": "", lib + "srv.mount": "",
		lib + "redis-server.service": "[Unit]\nDescription=x\n", lib + "cron.service": "", lib + "postgresql@.service": "", lib + "man-db.timer": "",
		lib + "early.service": "[Unit]\nDefaultDependencies = no\n", lib + "cron.service.d/x.conf": "[Service]\nNice=1\n",
		lib + "dbus-org.freedesktop.login1.service": linked + "systemd-logind.service", lib + "systemd-logind.service": "", etc + "crond.service": linked + "/lib/systemd/system/cron.service",
		etc + "multi-user.target.wants/cron.service": "", lib + "memcached.service": "", etc + "memcached.service.d/place.conf": "[X-SSI]\nPlace=every\n",
	}
	f, conditions := generate(t, true, files)
	want := []string{"cron.service", "getty@.service", "man-db.timer", "postgresql@.service", "redis-server.service"}
	if !slices.Equal(f.Others, want) || len(f.Units) != 1 || len(f.Wrong) != 0 {
		t.Errorf("%+v, want %q", f, want)
	}
	for _, unit := range want {
		if conditions[unit] != mayStart(unit, api.ServiceOthers, "") {
			t.Errorf("%s: %q", unit, conditions[unit])
		}
	}
	if f, conditions := generate(t, false, files); len(f.Others)+len(conditions) != 0 {
		t.Errorf("where the root is: %+v, %q", f, conditions)
	}
}

// Scripts of System V and instances of templates run once, as units do.
func TestOwner(t *testing.T) {
	f, conditions := generate(t, true, map[string]string{
		"etc/init.d/old.sh": "", "etc/init.d/ssh": "", "etc/init.d/early": "", lib + "early.service": "[Unit]\nDefaultDependencies=no\n",
		lib + "pg@.service": "", etc + "pg@a.service.d/ssi.conf": "[X-SSI]\nPlace=any\n", etc + "pg@b.service.d/ssi.conf": "[X-SSI]\nPlace=every\n",
	})
	for unit, want := range map[string]string{"old.service": api.ServiceOthers, "ssh.service": "ssh", "early.service": "early",
		"pg@main.service": api.ServiceOthers, "pg@a.service": "pg@a", "pg@b.service": "pg@b", "old.slice": ""} {
		if got := f.owner(unit); got != want {
			t.Errorf("%s belongs to %q, want %q", unit, got, want)
		}
	}
	if free, ok := conditions["pg@b.service"]; !ok || free != "" || conditions["old.service"] == "" {
		t.Errorf("%q", conditions)
	}
}

// A place that is given to another name of a service is that of the service.
func TestPlacedByAlias(t *testing.T) {
	files := map[string]string{
		lib + "redis-server.service": "[Service]\nExecStart=x\n", etc + "redis.service": linked + "/lib/systemd/system/redis-server.service",
		etc + "redis.service.d/ssi.conf": "[X-SSI]\nPlace=any\n", etc + "purged.service.d/ssi.conf": "[X-SSI]\nPlace=any\n", etc + "own.service": "[X-SSI]\nPlace=any\n", etc + "other.service": linked + "own.service",
	}
	f, conditions := generate(t, true, files)
	for _, name := range []string{"own", "redis-server"} {
		if f.Units[name].Place != PlaceAny || conditions[name+".service"] != mayStart("x.service", name, "") {
			t.Errorf("%s: %+v, %q", name, f.Units, conditions)
		}
	}
	if len(f.Units) != 2 || len(f.Others) != 0 || len(f.Wrong) != 0 {
		t.Errorf("%+v", f)
	}
}

func TestPlaced(t *testing.T) {
	const units = etc + "redis-server.service.d/"
	f, conditions := generate(t, false, map[string]string{
		lib + "redis-server.service": "[Service]\nExecStart=x\n", units + "10-ssi.conf": "\ufeff# x\r\n[X-SSI]\r\nPlace=any\r\n",
		units + "20-ssi.conf": "[X-SSI]\nPlace = 2\nAddress=10.0.0.50/24\nData=/srv/redis\nColour=red\n", units + "30.conf~": "[X-SSI]\nPlace=3\n",
		etc + "own.service": "[X-SSI]\nPlace=nowhere\n[Service]\nExecStart=x\n", etc + "at@.service": "[X-SSI]\nPlace=init\n", etc + "mute.service": "[X-SSI]\nData=/x y\n",
		etc + "dbus.service": "[X-SSI]\nPlace=1\n",
	})
	if u := f.Units["redis-server"]; len(f.Units) != 1 || u.Place != "2" || u.Address != "10.0.0.50/24" || u.Data != "/srv/redis" || !strings.HasSuffix(u.From, "20-ssi.conf") {
		t.Errorf("%+v", f.Units)
	}
	wrong := strings.Join(f.Wrong, "\n")
	for _, want := range []string{"both place redis-server.service; the latter applies", "unknown key Colour=", `place "nowhere"`,
		"a template cannot be placed", "Data=/x y", "dbus must run on every node"} {
		if !strings.Contains(wrong, want) {
			t.Errorf("%q is missing in:\n%s", want, wrong)
		}
	}
	if conditions["redis-server.timer"] != mayStart("x.timer", "redis-server", "") || len(conditions) != 4 ||
		conditions["redis-server.service"] != mayStart("x.service", "redis-server", "RequiresMountsFor=/srv/redis\nAssertPathIsMountPoint=/srv/redis\n") {
		t.Errorf("%q", conditions)
	}
}

// The ports of a socket unit count if its service has a place.
func TestSockets(t *testing.T) {
	const placed = "[X-SSI]\nPlace=any\n"
	f, _ := generate(t, false, map[string]string{
		lib + "dns.service": placed, lib + "plain.service": placed, lib + "other.service": "", lib + "other.socket": "[Socket]\nListenStream=1\n",
		lib + "dns.socket": "[Socket]\nListenStream=2\n", etc + "dns.socket": "[Socket]\nListenStream=3\n",
		lib + "dns.socket.d/a.conf": "[Socket]\nListenStream=4\n", etc + "dns.socket.d/c.conf": "[Socket]\r\nListenDatagram = [::]:53%eth0\r\n",
		etc + "dns.socket.d/b.conf": "[Socket]\nListenFIFO=\nListenStream=0.0.0.0:53\nListenStream=/run/5\nListenStream=65536\nListenStream=853\n",
	})
	if got := fmt.Sprint(f.Sockets); got != "map[dns:[53/tcp 853/tcp 53/udp] plain:[]]" {
		t.Error(got)
	}
}

// Every node must be able to reach its disks.
func TestStorageServicesRunEverywhere(t *testing.T) {
	files := map[string]string{}
	for unit := range strings.FieldsSeq("iscsid.socket nvmf-autoconnect.service nvmf-connect@.service nvmefc-boot-connections.service") {
		files[lib+unit] = "[Unit]\n"
	}
	if f, _ := generate(t, true, files); len(f.Others) > 0 {
		t.Errorf("%v run on one node only", f.Others)
	}
}

// The drop-in of `ssi service place` overrides the placement in a unit file without a warning.
func TestPlaceOverridesUnit(t *testing.T) {
	f, _ := generate(t, false, map[string]string{etc + "w.service": unitOfCommand(Command{Argv: []string{"/bin/w"}}, "any"),
		etc + "w.service.d/" + dropIn: "[X-SSI]\nPlace=2\n"})
	if f.Units["w"].Place != "2" || len(f.Wrong) > 0 {
		t.Errorf("%+v, with the warnings %q", f.Units, f.Wrong)
	}
}
