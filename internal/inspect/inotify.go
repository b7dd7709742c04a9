package inspect

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"os"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	// nameSize is NAME_MAX + 1, rounded up to whole records. A name follows the record of each event.
	nameSize = 11 * recordSize
	// eventsPerRun is how many events fit into the 32 KiB that an iterator can write for one object.
	eventsPerRun = 100
)

// Event is an event of inotify(7).
type Event struct {
	Watch        int32
	Mask, Cookie uint32
	Name         string
}

// eventReader is the program of Events, and the map with its arguments.
type eventReader struct {
	program   *os.File
	arguments *ebpf.Map
}

func (r eventReader) close() { _, _ = r.program.Close(), r.arguments.Close() }

// Events returns the unread events of an inotify descriptor and, unlike read(2), leaves them in the queue. Nobody may
// read it meanwhile. The error is E2BIG for more than limit. The first call loads a program.
func (in *Inspector) Events(pid, fd, limit int) (all []Event, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.events.program == nil {
		if in.events, err = loadEvents(); err != nil {
			return nil, err
		}
	}
	for len(all) <= limit {
		some, err := in.events.read(pid, fd, len(all))
		if all = append(all, some...); err != nil || len(some) < eventsPerRun && len(all) <= limit {
			return all, err
		}
	}
	return nil, unix.E2BIG
}

func (r eventReader) read(pid, fd, skip int) (events []Event, _ error) {
	const shown = unix.IN_ALL_EVENTS | unix.IN_ISDIR | unix.IN_UNMOUNT | unix.IN_IGNORED | unix.IN_Q_OVERFLOW
	var out []byte
	err := r.arguments.Put(uint32(0), [3]uint32{uint32(fd), uint32(skip), eventsPerRun})
	if err == nil {
		err = each(int(r.program.Fd()), sys.Tasks{TID: pid}, func(a, b, c uint64) bool {
			out, _ = binary.Append(out, binary.LittleEndian, [3]uint64{a, b, c}) // these have a fixed size
			return true
		})
	}
	for b := range slices.Chunk(out, recordSize+nameSize) {
		if len(b) < recordSize+nameSize {
			return nil, cmp.Or(err, error(unix.E2BIG))
		}
		word := binary.LittleEndian.Uint32
		name, _, _ := bytes.Cut(b[recordSize:][:min(word(b[12:]), nameSize)], []byte{0})
		events = append(events, Event{int32(word(b)), word(b[4:]) & shown, word(b[8:]), string(name)})
	}
	return events, err
}

func loadEvents() (eventReader, error) {
	types, err := btf.LoadKernelSpec()
	if err != nil {
		return eventReader{}, fmt.Errorf("read the kernel's types: %w", err)
	}
	args, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 12, MaxEntries: 1})
	if err != nil {
		return eventReader{}, err
	}
	a := &assembler{types: types}
	program := a.load("task_file", a.events(args.FD()))
	if a.err != nil {
		_ = args.Close()
		return eventReader{}, a.err
	}
	return eventReader{os.NewFile(uintptr(program), "iterator"), args}, nil
}

// events returns the equivalent of
//
//	if (file && fd == args[0])
//		list_for_each_entry(e, &file->private_data->notification_list, fse.list)
//			if (it is one of args[2] events after the first args[1])
//				write(e->wd, e->mask, e->sync_cookie, e->name_len), write(e->name);
//
// If the program has run too long, it writes a record without a name.
func (a *assembler) events(args int) asm.Instructions {
	const of, info = "bpf_iter__task_file", "inotify_event_info"
	const node, head = asm.R7, asm.R8
	const word, skip, left, name = -32, -40, -48, -48 - nameSize // on the stack
	copyTo := func(helper asm.BuiltinFunc, slot, size int32, offset int16) asm.Instructions {
		return asm.Instructions{
			asm.Mov.Reg(asm.R3, node), asm.Add.Imm(asm.R3, int32(offset)),
			asm.Mov.Reg(asm.R1, asm.RFP), asm.Add.Imm(asm.R1, slot), asm.Mov.Imm(asm.R2, size), helper.Call(),
		}
	}
	follow := func(offset int16) asm.Instructions {
		return append(copyTo(asm.FnProbeReadKernel, word, 8, offset), asm.LoadMem(node, asm.RFP, word, asm.DWord))
	}
	at := func(member string) int16 {
		return a.offset(info, member) - a.offset(info, "fse") - a.offset("fsnotify_event", "list")
	}
	countDown := func(slot int16, atZero string) asm.Instructions {
		return asm.Instructions{asm.JEq.Imm(asm.R0, 0, atZero), asm.Sub.Imm(asm.R0, 1),
			asm.StoreMem(asm.RFP, slot, asm.R0, asm.DWord)}
	}
	var fields asm.Instructions
	for i, member := range []string{"wd", "mask", "sync_cookie", "name_len"} {
		fields = append(fields, copyTo(asm.FnProbeReadKernel, int32(4*i-recordSize), 4, at(member))...)
	}
	return slices.Concat(asm.Instructions{
		a.member(node, arguments, of, "file", asm.DWord), asm.JEq.Imm(node, 0, "skip"),
		asm.LoadMapValue(asm.R1, args, 0), asm.LoadMem(asm.R2, asm.R1, 0, asm.Word),
		a.member(asm.R0, arguments, of, "fd", asm.Word), asm.JNE.Reg(asm.R0, asm.R2, "skip"),
		asm.LoadMem(asm.R0, asm.R1, 4, asm.Word), asm.StoreMem(asm.RFP, skip, asm.R0, asm.DWord),
		asm.LoadMem(asm.R0, asm.R1, 8, asm.Word), asm.StoreMem(asm.RFP, left, asm.R0, asm.DWord),
		asm.Mov.Imm(asm.R0, 0), put(0, asm.R0, asm.DWord), put(8, asm.R0, asm.DWord), put(16, asm.R0, asm.DWord),
	}, follow(a.offset("file", "private_data")), asm.Instructions{
		asm.Add.Imm(node, int32(a.offset("fsnotify_group", "notification_list"))), asm.Mov.Reg(head, node),

		mayLoop("next"),
	}, follow(a.offset("list_head", "next")), asm.Instructions{
		asm.JEq.Reg(node, head, "skip"), asm.JEq.Imm(node, 0, "skip"), asm.LoadMem(asm.R0, asm.RFP, skip, asm.DWord),
	}, countDown(skip, "wanted"), asm.Instructions{
		asm.Ja.Label("next"),

		asm.LoadMem(asm.R0, asm.RFP, left, asm.DWord).WithSymbol("wanted"),
	}, countDown(left, "skip"), fields, a.write(of),
		copyTo(asm.FnProbeReadKernelStr, name, nameSize, at("name")), a.writeStack(of, name, nameSize),
		asm.Instructions{asm.Ja.Label("next"), asm.Mov.Imm(asm.R0, 0).WithSymbol("unfinished")})
}
