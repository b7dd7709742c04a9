package service

import (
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

const (
	// made begins the units that MakeUnit makes: it removes no others.
	made = "# Made by `ssi service run`; `ssi service rm` removes it.\n"
	// wantedBy is where a unit is enabled.
	wantedBy = "multi-user.target.wants"
)

// Command is a program that runs as a service, and is started again whenever it ends.
type Command struct {
	Argv      []string // the first is a path
	User, Dir string   // "" is root, and /
}

// unitOfCommand is the unit file of a command.
func unitOfCommand(c Command, place string) string {
	var b strings.Builder
	b.WriteString(made)
	fmt.Fprintf(&b, "[Unit]\nDescription=%s\nStartLimitIntervalSec=0\n\n[X-SSI]\nPlace=%s\n\n[Service]\nExecStart=",
		strings.ReplaceAll(filepath.Base(c.Argv[0]), "%", "%%"), place)
	for i, arg := range c.Argv {
		if i > 0 {
			b.WriteByte(' ')
		}
		b.WriteString(quote(arg))
	}
	b.WriteString("\nRestart=always\nRestartSec=1\n")
	for _, o := range [][2]string{{"User", c.User}, {"WorkingDirectory", strings.ReplaceAll(c.Dir, "%", "%%")}} {
		if o[1] != "" {
			fmt.Fprintf(&b, "%s=%s\n", o[0], o[1])
		}
	}
	return b.String() + "\n[Install]\nWantedBy=multi-user.target\n"
}

// quote is one word of a command line of systemd.service(5).
func quote(arg string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "\r", `\r`, "\t", `\t`, "%", "%%", "$",
		"$$").Replace(arg) + `"`
}

// MakeUnit makes a service of a command and enables it. systemd has to read it: see Reload.
func MakeUnit(root, name string, c Command, place string) error {
	if name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.") != "" ||
		len(name) > 200 {
		return errno.New(errno.Invalid, "", 0, "%q is not a valid service name: use letters, digits, - _ and .", name)
	}
	if strings.ContainsAny(c.User+c.Dir, "\n") {
		return errno.New(errno.Invalid, "", 0, "the user and directory must not contain line breaks")
	}
	if err := set(&api.ServiceUnit{}, &Check{}, "Place", place); err != nil {
		return errno.New(errno.Invalid, "", 0, "%w", err)
	}
	file, link := unitFiles(root, name)
	if old, err := os.ReadFile(file); err == nil && !strings.HasPrefix(string(old), made) ||
		errors.Is(err, fs.ErrNotExist) && Installed(root, name) {
		return errno.New(errno.Exists, "", 0, "there is a service %s already: choose another --name", name)
	}
	if err := os.MkdirAll(filepath.Dir(link), 0o755); err != nil {
		return err
	}
	if err := whole.Write(file, 0o644, []byte(unitOfCommand(c, place))); err != nil {
		return err
	}
	if err := os.Symlink("../"+filepath.Base(file), link); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// RemoveUnit removes what MakeUnit has made.
func RemoveUnit(root, name string) error {
	file, link := unitFiles(root, name)
	b, err := os.ReadFile(file)
	if err != nil || !strings.HasPrefix(string(b), made) {
		return errno.New(errno.NotFound, "", 0, "%q was not created by `ssi service run`", name)
	}
	drops := file + ".d" // of WritePlace
	if err := os.Remove(filepath.Join(drops, dropIn)); err == nil {
		_ = os.Remove(drops) // if there is nothing else
	}
	return errors.Join(os.Remove(link), os.Remove(file))
}

func unitFiles(root, name string) (file, link string) {
	dir := filepath.Join(root, unitDirs()[0])
	return filepath.Join(dir, name+".service"), filepath.Join(dir, wantedBy, name+".service")
}
