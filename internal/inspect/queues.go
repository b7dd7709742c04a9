package inspect

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Packet is a buffer in the receive queue of a Unix socket: a message, or a piece of a stream.
type Packet struct {
	Size     int
	HasFiles bool

	// These are only set by UnixSent.
	Data   []byte // shorter than Size if the rest is in separate pages, as from about 4 KiB on
	Urgent bool
	User   uint32 // the real user ID of the sender, or ^0
}

// UnixReceived returns the queue of a Unix socket of this process, without the data. MSG_PEEK does not, because it
// shows an empty datagram only once (__skb_try_recv_from_queue in net/core/datagram.c). The error is E2BIG for more
// than about 1,000 packets. The first call loads a program.
func (in *Inspector) UnixReceived(fd int) ([]Packet, error) { return in.unixQueue(fd, 0) }

// UnixSent returns the queue of the peer of a Unix socket, even if that is not accepted yet. The error is E2BIG for
// more than about 30 KiB.
func (in *Inspector) UnixSent(fd int) ([]Packet, error) { return in.unixQueue(fd, 1) }

// queueReader is the program for both, and the map with its queueRequest.
type queueReader struct {
	program int
	request *ebpf.Map
}

type queueRequest struct{ FD, OfPeer uint32 }

func (in *Inspector) unixQueue(fd int, ofPeer uint32) (_ []Packet, err error) {
	if in == nil {
		return nil, errors.New("this kernel cannot run BPF iterators")
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.queues == nil {
		if in.queues, err = loadQueueReader(); err != nil {
			return nil, err
		}
	}
	return in.queues.read(queueRequest{uint32(fd), ofPeer})
}

func loadQueueReader() (r *queueReader, err error) {
	types, err := btf.LoadKernelSpec()
	if err != nil {
		return nil, fmt.Errorf("read the kernel's types: %w", err)
	}
	a, r := &assembler{types: types}, &queueReader{}
	r.request, err = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	if err != nil {
		return nil, err
	}
	if r.program = a.load("task_file", a.unixQueue(r.request.FD())); a.err == nil {
		a.err = r.check()
	}
	if a.err != nil {
		r.close()
		return nil, a.err
	}
	return r, nil
}

// close may be called on nil.
func (r *queueReader) close() {
	if r != nil {
		_, _ = unix.Close(r.program), r.request.Close()
	}
}

// check tries the program on a new socket, because the kernel promises nothing about its buffers.
func (r *queueReader) check() error {
	const text = "a message that needs two records"
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _, _ = unix.Close(ends[0]), unix.Close(ends[1]) }()
	if err := unix.Sendmsg(ends[0], []byte(text), unix.UnixRights(r.program), nil, 0); err != nil {
		return err
	}
	all, err := r.read(queueRequest{uint32(ends[0]), 1})
	if err != nil || len(all) != 1 || string(all[0].Data) != text || !all[0].HasFiles || all[0].Urgent {
		return cmp.Or(err, errors.New("this kernel queues messages differently"))
	}
	return nil
}

// The first record of a packet has its sizes, its descriptors, and its user with the urgent flag. Its data follows in
// whole records. The last record of the queue has endOfQueue for its sizes.
const endOfQueue = -1

func (r *queueReader) read(request queueRequest) (all []Packet, err error) {
	if err := r.request.Put(uint32(0), request); err != nil {
		return nil, err
	}
	complete, missing := false, 0
	err = each(r.program, sys.Tasks{TID: os.Getpid()}, func(a, b, c uint64) bool {
		if missing > 0 {
			record, _ := binary.Append(nil, binary.LittleEndian, [...]uint64{a, b, c}) // its size is fixed
			p, n := &all[len(all)-1], min(missing, recordSize)
			p.Data, missing = append(p.Data, record[:n]...), missing-n
		} else if complete = int64(a) == endOfQueue; !complete {
			all, missing = append(all, Packet{Size: int(uint32(a)), HasFiles: b != 0, User: uint32(c),
				Urgent: c>>32 != 0}), int(a>>32)
		}
		return !complete
	})
	if err == nil && !complete {
		err = unix.E2BIG
	}
	return all, err
}

// unixQueue returns the equivalent of
//
//	if (file && fd == request->fd) {
//		sk = file->private_data->sk;
//		if (request->of_peer) sk = sk->peer;
//		for (skb = sk->sk_receive_queue.next; skb != &sk->sk_receive_queue; skb = skb->next) {
//			size = request->of_peer ? skb->len - skb->data_len : 0;
//			write(skb->len, size, UNIXCB(skb).fp, UNIXCB(skb).uid, skb == sk->oob_skb);
//			write(size bytes at skb->data);
//		}
//		write(endOfQueue);
//	}
func (a *assembler) unixQueue(request int) asm.Instructions {
	const of = "bpf_iter__task_file"
	const skb, at, end = asm.R7, asm.R8, asm.R9
	const word, ofPeer, head, urgent = -32, -40, -48, -56 // on the stack
	get := func(to asm.Register, slot int16) asm.Instruction { return asm.LoadMem(to, asm.RFP, slot, asm.DWord) }
	set := func(slot int16) asm.Instruction { return asm.StoreMem(asm.RFP, slot, asm.R0, asm.DWord) }
	// fetch copies bytes to the stack, from an offset to an address.
	fetch := func(slot int16, size int32, from asm.Register, offset int16) asm.Instructions {
		return asm.Instructions{
			asm.Mov.Reg(asm.R3, from), asm.Add.Imm(asm.R3, int32(offset)),
			asm.Mov.Reg(asm.R1, asm.RFP), asm.Add.Imm(asm.R1, int32(slot)), asm.Mov.Imm(asm.R2, size),
			asm.FnProbeReadKernel.Call(), asm.JNE.Imm(asm.R0, 0, "skip"),
		}
	}
	// read sets R0 to a word.
	read := func(from asm.Register, offset int16) asm.Instructions {
		return append(fetch(word, 8, from, offset), get(asm.R0, word))
	}
	control := func(name string) int16 { return a.offset("sk_buff", "cb") + a.offset("unix_skb_parms", name) }
	findUrgent := asm.Instructions{asm.Mov.Imm(asm.R0, 0)}
	if offset, err := Offset(a.types, "unix_sock", "oob_skb"); err == nil { // it needs CONFIG_AF_UNIX_OOB
		findUrgent = read(skb, offset)
	}
	return slices.Concat(asm.Instructions{
		a.member(skb, arguments, of, "file", asm.DWord), asm.JEq.Imm(skb, 0, "skip"),
		asm.LoadMapValue(asm.R1, request, 0), asm.LoadMem(asm.R0, asm.R1, 4, asm.Word), set(ofPeer),
		asm.LoadMem(asm.R1, asm.R1, 0, asm.Word), a.member(asm.R0, arguments, of, "fd", asm.Word),
		asm.JNE.Reg(asm.R0, asm.R1, "skip"),
	}, read(skb, a.offset("file", "private_data")), read(asm.R0, a.offset("socket", "sk")), asm.Instructions{
		asm.Mov.Reg(skb, asm.R0), get(asm.R0, ofPeer), asm.JEq.Imm(asm.R0, 0, "found"),
	}, read(skb, a.offset("unix_sock", "peer")), asm.Instructions{
		asm.Mov.Reg(skb, asm.R0), asm.JEq.Imm(skb, 0, "skip").WithSymbol("found"),
	}, findUrgent, asm.Instructions{
		set(urgent), asm.Add.Imm(skb, int32(a.offset("sock", "sk_receive_queue"))),
		asm.Mov.Reg(asm.R0, skb), set(head),

		mayLoop("next packet"),
	}, read(skb, a.offset("sk_buff", "next")), asm.Instructions{
		asm.Mov.Reg(skb, asm.R0), get(asm.R1, head), asm.Xor.Reg(asm.R0, asm.R1), asm.JEq.Imm(asm.R0, 0, "ended"),
	}, read(skb, a.offset("sk_buff", "len")), asm.Instructions{put(0, asm.R0, asm.Word), asm.Mov.Reg(end, asm.R0)},
		read(skb, a.offset("sk_buff", "data_len")), asm.Instructions{
			asm.Sub.Reg32(end, asm.R0), get(asm.R0, ofPeer), asm.Mul.Reg32(end, asm.R0), put(4, end, asm.Word),
		}, fetch(8-recordSize, 8, skb, control("fp")), fetch(16-recordSize, 4, skb, control("uid")), asm.Instructions{
			get(asm.R1, urgent), asm.Xor.Reg(asm.R1, skb), asm.Mov.Imm(asm.R0, 0), asm.JNE.Imm(asm.R1, 0, "flagged"),
			asm.Mov.Imm(asm.R0, 1), put(20, asm.R0, asm.Word).WithSymbol("flagged"),
		}, a.write(of), read(skb, a.offset("sk_buff", "data")), asm.Instructions{
			asm.Mov.Reg(at, asm.R0), asm.Add.Reg(end, at),

			mayLoop("next record"), asm.JGE.Reg(at, end, "next packet"),
		}, fetch(-recordSize, recordSize, at, 0), a.write(of), asm.Instructions{
			asm.Add.Imm(at, recordSize), asm.Ja.Label("next record"),

			asm.Ja.Label("skip").WithSymbol("unfinished"),
			asm.Mov.Imm(asm.R0, endOfQueue).WithSymbol("ended"),
			put(0, asm.R0, asm.DWord), put(8, asm.R0, asm.DWord), put(16, asm.R0, asm.DWord),
		})
}
