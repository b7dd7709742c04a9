package image

import (
	"bytes"
	"encoding/binary"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

func needAMD64(t *testing.T) {
	if runtime.GOARCH != "amd64" {
		t.Skip("skipped: checkpoints need x86-64")
	}
}

// The kernel is the reference for the instruction sets and the size of the XSAVE area.
func TestThisProcessor(t *testing.T) {
	needAMD64(t)
	info, err := os.ReadFile("/proc/cpuinfo")
	testkit.Must(t, err)
	flags, found := strings.Fields(string(proc.Field(info, "flags\t\t"))), instructionSets()
	for _, word := range instructionBits {
		for bit := range strings.FieldsSeq(word.bits) {
			if _, name, _ := strings.Cut(bit, ":"); slices.Contains(flags, name) && !slices.Contains(found, name) {
				t.Errorf("%s is missing from %v", name, found)
			}
		}
	}
	if len(flags) == 0 || len(found) == 0 {
		t.Errorf("the kernel lists %v, and CPUID %v", flags, found)
	}

	donor := exec.CommandContext(t.Context(), "sleep", "1000")
	testkit.Must(t, donor.Start())
	testkit.Must(t, sys.OnThread(func() error {
		seized, err := Seize(t.Context(), donor.Process.Pid, nil)
		if err != nil {
			return err
		}
		defer seized.Kill()
		state, err := xstateOf(seized.Main(), make([]byte, maxXstate))
		if want := localLayout().Size; len(state) != int(want) {
			t.Errorf("ptrace returns %d bytes, and CPUID says %d", len(state), want)
		}
		return err
	}))
	_ = donor.Wait()
}

func TestXsaveLayouts(t *testing.T) {
	layout := func(size uint32, components ...[3]uint32) *XsaveLayout {
		l := &XsaveLayout{Size: size}
		for _, c := range components {
			l.Components = append(l.Components, &XsaveComponent{Number: c[0], Offset: c[1], Size: c[2]})
		}
		return l
	}
	avx, bounds, pkru := [3]uint32{2, 576, 256}, [3]uint32{3, 960, 64}, [3]uint32{9, 2688, 8}
	fxsave, broadwell, skylake, icelake := layout(512), layout(832, avx), layout(2696, avx, bounds, pkru), layout(2696, avx, pkru)
	zen3 := layout(2440, avx, [3]uint32{9, 2432, 8})
	for name, test := range map[string]struct {
		from, to    *XsaveLayout
		inUse, want uint64
		refusal     string
	}{
		"same":              {from: icelake, to: icelake, inUse: 0x207, want: 0x207},
		"without XSAVE":     {from: fxsave, to: fxsave, want: 3},
		"gains XSAVE":       {from: fxsave, to: broadwell, want: 3},
		"gains keys":        {from: broadwell, to: skylake, inUse: 7, want: 0x207},
		"loses unused MPX":  {from: skylake, to: icelake, inUse: 0x203, want: 0x203},
		"loses used MPX":    {from: skylake, to: icelake, inUse: 0x20b, refusal: "component 3"},
		"shrinks":           {from: skylake, to: broadwell, inUse: 3, refusal: "another layout"},
		"moves a component": {from: zen3, to: icelake, inUse: 3, refusal: "another layout"},
	} {
		state := bytes.Repeat([]byte{7}, int(test.from.Size))
		if len(state) > legacySize {
			binary.LittleEndian.PutUint64(state[legacySize:], test.inUse)
		}
		got, err := test.to.extend(test.from, state)
		if refused := test.to.checkFrom(test.from); refused != nil {
			err = refused
		}
		switch {
		case err != nil || test.refusal != "":
			if err == nil || test.refusal == "" || !strings.Contains(err.Error(), test.refusal) {
				t.Errorf("%s: %v, want %q", name, err, test.refusal)
			}
		case len(got) != int(test.to.Size) || componentsInUse(got) != test.want || got[len(state)-1] != 7:
			t.Errorf("%s: %d bytes with the components %#x", name, len(got), componentsInUse(got))
		case test.want&^test.inUse&(1<<pkruComponent) != 0 && binary.LittleEndian.Uint32(got[pkru[1]:]) != defaultPKRU:
			t.Errorf("%s: the protection keys are not disabled", name)
		}
	}
	stack := func(size uint64) *Thread {
		return &Thread{Altstack: binary.NativeEndian.AppendUint64(make([]byte, 16), size)}
	}
	if skylake.checkAltstack(stack(2048)) == nil || skylake.checkAltstack(stack(8192)) != nil || skylake.checkAltstack(stack(0)) != nil {
		t.Error("only a signal stack of 2 KiB is too small")
	}
}

// One kernel's vDSO is accepted on another processor, unless a thread is within replaced code.
func TestPatchedVdso(t *testing.T) {
	needAMD64(t)
	h := plainHost(t)
	here, text := h.machine, h.vdso
	const start, offset, ipField = 1 << 20, 2000, 16 * 8
	thread := &Thread{Registers: make([]byte, 27*8)}
	binary.NativeEndian.PutUint64(thread.Registers[ipField:], start+offset)
	r := Restorer{host: h, Process: &Process{Machine: &Machine{VdsoId: here.VdsoId}, Threads: []*Thread{thread},
		Areas: []*Area{{Start: start, Kernels: "[vdso]"}}}}
	for at, refused := range map[int]bool{offset - 1: true, offset: false, offset - 100: false} {
		patched := slices.Clone(text)
		patched[at]++
		thread.VdsoCode = r.codeBefore(thread, patched)
		if err := r.checkVdso(); (err != nil) != refused {
			t.Errorf("a difference at %d: %v", at, err)
		}
	}
}

// A new version of glibc may need another pattern.
func TestLoaderOfThisMachine(t *testing.T) {
	needAMD64(t)
	text, err := os.ReadFile("/lib64/ld-linux-x86-64.so.2")
	testkit.Must(t, err)
	if sites, _ := findAllocations(text, 0); len(sites) < 2 {
		t.Errorf("found %d allocations, want those for XSAVE and XSAVEC", len(sites))
	}
}
