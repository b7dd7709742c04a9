package service

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/whole"
)

// dropIn is the file of a service that WritePlace writes.
const dropIn = "ssi.conf"

// unitDirs is where units of packages and of the administrator are, the latter first.
func unitDirs() []string {
	return []string{"/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"}
}

// Name is the name of a service without its kind, as all here have it: of several names that of its unit file.
func Name(root, unit string) string {
	name := strings.TrimSuffix(unit, ".service")
	for _, dir := range unitDirs() {
		file := filepath.Join(root, dir, name+".service")
		if other := aliasOf(file); other != "" {
			return strings.TrimSuffix(other, ".service")
		}
		if _, err := os.Lstat(file); err == nil {
			break
		}
	}
	return name
}

// Installed reports whether a root has a service: a unit, also one that only activates another, or a System V script.
func Installed(root, name string) bool {
	places := []string{filepath.Join("/etc/init.d", name)}
	for _, dir := range unitDirs() {
		template, _, instance := strings.Cut(name, "@")
		for _, kind := range []string{".service", ".timer", ".path"} {
			places = append(places, filepath.Join(dir, name+kind))
			if instance {
				places = append(places, filepath.Join(dir, template+"@"+kind))
			}
		}
		if text, _ := whole.Read(filepath.Join(root, dir, name+".socket"), maxFile); bytes.Contains(text,
			[]byte("\nService=")) {
			return true
		}
	}
	for _, path := range places {
		if _, err := os.Stat(root + path); err == nil {
			return true
		}
	}
	return false
}

// WritePlace says in a drop-in of a unit where it runs; see systemd.unit(5). systemd has to read it: see Reload.
func WritePlace(root, name string, u api.ServiceUnit, check Check) (file string, err error) {
	if name == "" || strings.ContainsAny(name, "/ \n") || !Installed(root, name) {
		return "", errno.New(errno.NotFound, "", 0,
			"no service is called %q: `systemctl list-unit-files` lists them", name)
	}
	if essential(name) && u.Place != PlaceEvery {
		return "", errno.New(errno.Invalid, "", 0, "%s must run on every node", name)
	}
	text := "# Written by `ssi service place`.\n[" + section + "]\n"
	options := [][2]string{{"Place", u.Place}, {"Address", u.Address}, {"Data", u.Data}, {"Check", check.Target}}
	if check.Interval != 0 {
		options = append(options, [2]string{"CheckInterval", check.Interval.String()})
	}
	for _, o := range options {
		if o[1] == "" {
			continue
		}
		if err := set(&api.ServiceUnit{}, &Check{}, o[0], o[1]); err != nil {
			return "", errno.New(errno.Invalid, "", 0, "%w", err)
		}
		text += fmt.Sprintf("%s=%s\n", o[0], o[1])
	}
	dir := filepath.Join(root, unitDirs()[0], name+".service.d")
	if err := os.MkdirAll(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}
	file = filepath.Join(dir, dropIn)
	return file, whole.Write(file, 0o644, []byte(text))
}

// RemovePlace removes the file of WritePlace, unless another file also places the service. systemd has to reload.
func RemovePlace(root, name string) error {
	if err := checkRemovable(root, name); err != nil {
		return err
	}
	file := placeFile(root, name)
	defer func() { _ = os.Remove(filepath.Dir(file)) }() // if there is nothing else
	return os.Remove(file)
}

func placeFile(root, name string) string {
	return filepath.Join(root, unitDirs()[0], name+".service.d", dropIn)
}

// checkRemovable returns an error unless only the file of WritePlace places a service.
func checkRemovable(root, name string) error {
	own := placeFile(root, name)
	for _, file := range filesOf(root, name+".service") {
		text, _ := whole.Read(file, maxFile) // the generator ignores an unreadable file too
		if strings.HasPrefix(string(text), made) {
			return errno.New(errno.Invalid, "", 0, "%s needs a placement; remove it with `ssi service rm`", name)
		} else if file != own && strings.Contains(string(text), "["+section+"]") {
			return errno.New(errno.Invalid, "", 0,
				"%s places %s; remove its [%s] section and run `systemctl daemon-reload`", file, name, section)
		}
	}
	if _, err := os.Lstat(own); err != nil || strings.Contains(name, "/") {
		return errno.New(errno.NotFound, "", 0, "%q has no placement; `ssi service` lists the placed services", name)
	}
	return nil
}

// OnEveryNode reports whether a service that has no place runs on every node for itself.
func OnEveryNode(name string) bool { return everywhere(name + ".service") }
