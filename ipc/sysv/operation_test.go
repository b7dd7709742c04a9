package sysv

import (
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
)

// Whatever another node sends, the kernel gets no pointer of its, and as much memory as the call's lengths say.
func FuzzOperation(f *testing.F) {
	for _, nr := range []uint32{unix.SYS_SEMOP, unix.SYS_MSGSND, unix.SYS_MSGRCV, unix.SYS_SEMCTL, unix.SYS_SHMCTL, unix.SYS_MSGGET} {
		f.Add(nr, uint64(1), uint64(2), uint64(2), uint64(0xdead0000), make([]byte, 12))
		f.Add(nr, uint64(1), uint64(call.IPCInfo), uint64(1<<63), uint64(unix.IPC_CREAT), make([]byte, 7))
	}
	f.Fuzz(func(t *testing.T, nr uint32, a, b, c, d uint64, in []byte) {
		o, err := newOperation(&Request{Nr: nr, Args: []uint64{a, b, c, d, 0}, In: in})
		if err != nil {
			return
		}
		pointer, needs := 1, uint64(0)
		switch place, _ := placeOf(o.nr); o.nr {
		case unix.SYS_SEMOP:
			needs = uint64(uint32(o.args[2])) * operationSize
		case unix.SYS_MSGSND, unix.SYS_MSGRCV:
			needs = o.args[2] + typeSize
		case layouts()[place].get:
			if o.args[layouts()[place].flags]&unix.IPC_CREAT != 0 {
				t.Errorf("it makes an object: %+v", o)
			}
			return
		default:
			if pointer = layouts()[place].command + 1; o.nr == unix.SYS_SEMCTL && int32(c) == call.SetVal {
				return
			}
		}
		if o.pointer != pointer || o.args[pointer] != 0 || len(o.memory) > 0 && uint64(len(o.memory)) < needs {
			t.Errorf("argument %d of %v, with %d bytes", o.pointer, o.args, len(o.memory))
		}
	})
}

func TestWithColumn(t *testing.T) {
	const line = "         0      32768   644           0          0     7     7\n"
	for value, want := range map[int64]string{
		33:      "         0      32768   644           0          0    33     7\n",
		4194303: "         0      32768   644           0          0 4194303     7\n",
	} {
		if got := withColumn([]byte(line), columnLastSender, value); string(got) != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
