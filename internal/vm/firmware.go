package vm

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
)

// program returns the QEMU that runs the firmware, and its Debian packages.
func (f Firmware) program() (name, packages string) {
	if f == ARM64 {
		return "qemu-system-aarch64", "qemu-system-arm"
	}
	return "qemu-system-x86_64", "qemu-system-x86 ipxe-qemu seabios"
}

func (f Firmware) uefi() bool { return f == UEFI || f == SecureBoot }

// firmware are the files of OVMF: the code, and the variables of a machine that
// was never on.
type firmware struct{ code, vars string }

// Available says whether this machine can run machines with a firmware, or what
// is missing and how to get it.
func Available(f Firmware) error {
	name, packages := f.program()
	if _, err := exec.LookPath(name); err != nil {
		return fmt.Errorf("%s is not installed: apt-get install %s", name, packages)
	}
	if f.uefi() {
		_, err := findFirmware(f)
		return err
	}
	return nil
}

func findFirmware(kind Firmware) (firmware, error) {
	const dir = "/usr/share/OVMF/" // of Debian's package ovmf
	suffixes := []string{"_4M.fd", ".fd"}
	if kind == SecureBoot {
		suffixes = []string{"_4M.ms.fd"}
	}
	for _, suffix := range suffixes {
		f := firmware{dir + "OVMF_CODE" + suffix, dir + "OVMF_VARS" + suffix}
		if exists(f.code) && exists(f.vars) {
			return f, nil
		}
	}
	return firmware{}, errors.New("the UEFI firmware is not installed: apt-get install ovmf")
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// keepVars makes a machine's own file of variables, unless it has it already.
func (f firmware) keepVars(path string) error {
	from, err := os.Open(f.vars)
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}

// CreateDisk makes an empty raw disk of so many bytes, which takes no room until
// it is written to. The file must not exist.
func CreateDisk(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("disk: %w", err)
	}
	if err := errors.Join(f.Truncate(size), f.Close()); err != nil {
		return fmt.Errorf("disk: %w", errors.Join(err, os.Remove(path)))
	}
	return nil
}
