package mapguard

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/sys"
)

const (
	// license is that of the instructions in this file. The kernel requires one that is compatible with the GPL.
	license = "Dual MIT/GPL"
	// maxFiles is the maximum number of FUSE files in a Guard.
	maxFiles = 1 << 14
)

// program is the attached BPF program and its sets.
type program struct {
	segments, files, threads *ebpf.Map
	link                     *os.File // the program is attached while this file is open
}

func load() (_ *program, err error) {
	if err := sys.ProbeBPFSecurity(); err != nil {
		return nil, err
	}
	p, word := &program{}, &btf.Int{Name: "int", Size: 4, Encoding: btf.Signed}
	defer func() {
		if err != nil {
			p.close()
		}
	}()
	for table, spec := range map[**ebpf.Map]*ebpf.MapSpec{
		&p.segments: {Type: ebpf.InodeStorage, KeySize: 4, Key: word, Value: word},
		&p.threads:  {Type: ebpf.TaskStorage, KeySize: 4, Key: word, Value: word},
		&p.files:    {Type: ebpf.Hash, KeySize: 16, MaxEntries: maxFiles},
	} {
		spec.ValueSize, spec.Flags = 4, unix.BPF_F_NO_PREALLOC
		if *table, err = ebpf.NewMap(spec); err != nil {
			return nil, err
		}
	}
	if err := p.setAllowed(unix.Getpid(), false); err != nil { // needs Linux 6.9
		return nil, err
	}
	if err := p.attach(); err != nil {
		return nil, err
	}
	return p, nil
}

func (p *program) close() {
	_, _, _ = p.segments.Close(), p.files.Close(), p.threads.Close()
	if p.link != nil {
		_ = p.link.Close()
	}
}

// instructions returns the equivalent of
//
//	return !file || !file->private_data || !(inode in segments || inode in files) || current in threads;
//
// The files of FUSE and of shmat(2) have private data, and those of tmpfs have none.
func (p *program) instructions(types *btf.Spec) (_ asm.Instructions, err error) {
	member := func(to, from asm.Register, structure, name string, size asm.Size) asm.Instruction {
		offset, missing := inspect.Offset(types, structure, name)
		err = errors.Join(err, missing)
		return asm.LoadMem(to, from, offset, size)
	}
	const file, inode, key = asm.R6, asm.R7, -16
	code := asm.Instructions{
		asm.LoadMem(file, asm.R1, 0, asm.DWord),
		asm.JEq.Imm(file, 0, "allow"),
		member(asm.R0, file, "file", "private_data", asm.DWord),
		asm.JEq.Imm(asm.R0, 0, "allow"),
		member(inode, file, "file", "f_inode", asm.DWord),

		asm.LoadMapPtr(asm.R1, p.segments.FD()), asm.Mov.Reg(asm.R2, inode),
		asm.Mov.Imm(asm.R3, 0), asm.Mov.Imm(asm.R4, 0), asm.FnInodeStorageGet.Call(),
		asm.JNE.Imm(asm.R0, 0, "guarded"),

		member(asm.R0, inode, "inode", "i_sb", asm.DWord), member(asm.R0, asm.R0, "super_block", "s_dev", asm.Word),
		asm.StoreMem(asm.RFP, key, asm.R0, asm.DWord),
		member(asm.R0, inode, "inode", "i_ino", asm.DWord), asm.StoreMem(asm.RFP, key+8, asm.R0, asm.DWord),
		asm.LoadMapPtr(asm.R1, p.files.FD()), asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, key),
		asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, "allow"),

		asm.FnGetCurrentTaskBtf.Call().WithSymbol("guarded"),
		asm.LoadMapPtr(asm.R1, p.threads.FD()), asm.Mov.Reg(asm.R2, asm.R0),
		asm.Mov.Imm(asm.R3, 0), asm.Mov.Imm(asm.R4, 0), asm.FnTaskStorageGet.Call(),
		asm.JNE.Imm(asm.R0, 0, "allow"),

		asm.Mov.Imm(asm.R0, 0), asm.Return(),
		asm.Mov.Imm(asm.R0, 1).WithSymbol("allow"), asm.Return(),
	}
	return code, err
}

// attach loads the program by itself, because package ebpf does not look up the hooks of cgroups.
func (p *program) attach() error {
	types, err := btf.LoadKernelSpec()
	if err != nil {
		return err
	}
	var function *btf.Func
	var code bytes.Buffer
	instructions, err := p.instructions(types)
	if err := errors.Join(err, types.TypeByName("bpf_lsm_mmap_file", &function),
		instructions.Marshal(&code, binary.LittleEndian)); err != nil {
		return err
	}
	hook, _ := types.TypeID(function) // it is one of these types
	fd, err := sys.LoadCgroupLSM("ssi_mapguard", license, uint32(hook), code.Bytes())
	if err != nil {
		return err
	}
	loaded, err := ebpf.NewProgramFromFD(fd)
	if err != nil {
		return err
	}
	defer func() { _ = loaded.Close() }()
	p.link, err = attachToCgroup(loaded)
	return err
}

// attachToCgroup attaches a program to the root of the cgroup namespace, and returns the BPF link.
func attachToCgroup(program *ebpf.Program) (*os.File, error) {
	cgroup, err := os.Open("/sys/fs/cgroup")
	if err != nil {
		return nil, err
	}
	defer func() { _ = cgroup.Close() }()
	raw, err := link.AttachRawLink(link.RawLinkOptions{Target: int(cgroup.Fd()), Attach: ebpf.AttachLSMCgroup,
		Program: program})
	if err != nil {
		return nil, err
	}
	defer func() { _ = raw.Close() }()
	fd, err := unix.FcntlInt(uintptr(raw.FD()), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "mapguard"), nil
}

// End ends the guard of a file from Keep, even if the file has duplicates, and closes the file.
func End(f *os.File) error {
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if _ = f.Close(); err != nil {
		return err
	}
	attached, err := link.NewFromFD(fd)
	if err != nil {
		return err
	}
	return errors.Join(attached.Detach(), attached.Close())
}
