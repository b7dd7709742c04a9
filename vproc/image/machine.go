package image

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// thisMachine is what programs have found out about it, and rely on.
func thisMachine() (*Machine, error) {
	var name unix.Utsname
	boot, err := sys.BootID()
	if err = errors.Join(err, unix.Uname(&name)); err != nil {
		return nil, err
	}
	m := &Machine{Kernel: unix.ByteSliceToString(name.Release[:]), Boot: boot}
	for field, value := range reflect.ValueOf(cpu.X86).Fields() {
		if feature, is := strings.CutPrefix(field.Name, "Has"); is && value.Bool() {
			m.Features = append(m.Features, feature)
		}
	}
	m.Vdso, err = vdsoSum()
	return m, err
}

func vdsoSum() ([]byte, error) {
	areas, err := areasOf(os.Getpid(), "maps")
	if err != nil {
		return nil, err
	}
	memory, err := os.Open("/proc/self/mem")
	if err != nil {
		return nil, err
	}
	defer func() { _ = memory.Close() }()
	h := sha256.New()
	if i := slices.IndexFunc(areas, func(a area) bool { return a.Kernels == "[vdso]" }); i >= 0 {
		_, err = io.Copy(h, io.NewSectionReader(memory, int64(areas[i].Start), int64(areas[i].size())))
	}
	return h.Sum(nil), err
}

func (s *Snapshot) takeMachine() (err error) {
	s.Machine, err = thisMachine()
	return err
}

func (r *Restorer) checkMachine() error {
	here, err := thisMachine()
	if err != nil {
		return err
	}
	lacks := slices.DeleteFunc(slices.Clone(r.Machine.Features),
		func(f string) bool { return slices.Contains(here.Features, f) })
	if len(lacks) > 0 {
		return fmt.Errorf("the processor lacks %s, which the program may use", strings.Join(lacks, ", "))
	}
	if !bytes.Equal(here.Vdso, r.Machine.Vdso) {
		return fmt.Errorf("it ran on Linux %s, whose vDSO differs from that of Linux %s here; use the same kernel",
			r.Machine.Kernel, here.Kernel)
	}
	return checkMemory(r.Size - r.hugeBytes())
}

func checkMemory(size int64) error {
	memory, _ := os.ReadFile("/proc/meminfo")
	if free := int64(number(memory, "MemAvailable", 10)+number(memory, "SwapFree", 10)) << 10; free < size {
		return fmt.Errorf("it needs %d MiB of memory, but only %d MiB are free", size>>20, free>>20)
	}
	return nil
}

func (r *Restorer) checkRegisters() error {
	state, err := xstateOf(r.p.Main())
	if theirs := len(r.Threads[0].Xstate); err == nil && len(state) != theirs {
		return fmt.Errorf("it ran on a processor with %d bytes of XSAVE state, and this one has %d",
			theirs, len(state))
	}
	return err
}
