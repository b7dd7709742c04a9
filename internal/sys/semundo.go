package sys

import (
	"bytes"
	"encoding/binary"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// UndoProbe is a call of semop(2) that changes nothing. It fails with ERANGE if its caller has something to undo
// (SEM_UNDO) on one of its semaphores, and else with EAGAIN.
//
// Nothing tells a process's adjustments, but each must stay within 16 bits (perform_atomic_semop_slow in ipc/sem.c).
// So the probe takes it, from 0, to one end of these, by pairs of operations that leave the value as it is; and ends
// with operations that cannot be done.
type UndoProbe struct {
	ID         int
	Operations []byte
}

// OperationSize is that of struct sembuf.
const OperationSize = 6

// UndoProbes is those for all semaphores of this kernel that anybody has operated on.
func UndoProbes() (probes []UndoProbe) {
	const (
		columnID, columnCount, columnOperated = 1, 3, 8 // of /proc/sysvipc/sem
		getAll                                = 13
		perProbe, perEnd                      = 6, 2 // operations
	)
	text, _ := os.ReadFile("/proc/sysvipc/sem") // the kernel has none
	most := 0
	for line := range bytes.Lines(text) {
		if numberAt(line, columnOperated) == 0 {
			continue
		}
		if most == 0 {
			limits, _ := os.ReadFile("/proc/sys/kernel/sem")
			most = max(1, (numberAt(limits, 2)-perEnd)/perProbe) // SEMOPM
		}
		id, values := numberAt(line, columnID), make([]byte, 2*numberAt(line, columnCount))
		get := Call{Nr: unix.SYS_SEMCTL, Args: [6]uint64{uint64(id), 0, getAll}, Mem: []Memory{{Arg: 3, Data: values}}}
		if Make(&get) != nil || get.Ret < 0 {
			continue
		}
		first := 0
		for some := range slices.Chunk(values, 2*most) {
			probes = append(probes, UndoProbe{id, probe(first, some, true)}, UndoProbe{id, probe(first, some, false)})
			first += most
		}
	}
	return probes
}

func numberAt(line []byte, column int) (n int) {
	if all := bytes.Fields(line); column < len(all) {
		n, _ = strconv.Atoi(string(all[column]))
	}
	return n
}

// probe takes the adjustments of the semaphores from first on, which have these values, up or down.
func probe(first int, values []byte, up bool) (operations []byte) {
	const undo, most, half = 0x1000, 1<<15 - 1, 1<<14 - 1 // SEM_UNDO, SEMVMX
	add := func(number, by int, flags uint16) {
		for _, field := range []uint16{uint16(number), uint16(by), flags | unix.IPC_NOWAIT} {
			operations = binary.NativeEndian.AppendUint16(operations, field)
		}
	}
	steps := []int{half, half, 2}
	if up {
		steps[2] = 1
	}
	for i := range len(values) / 2 {
		for _, by := range steps {
			if binary.NativeEndian.Uint16(values[2*i:]) > half {
				by = -by
			}
			for _, by := range []int{by, -by} {
				if up == (by < 0) {
					add(first+i, by, undo)
				} else {
					add(first+i, by, 0)
				}
			}
		}
	}
	add(first, -most, 0)
	add(first, -1, 0)
	return operations
}
