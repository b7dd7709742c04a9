// Package vm runs virtual machines under QEMU without KVM, and the Ethernet segments between them, for
// `ssi lab --vm` and for tests.
//
// A Network owns a directory, segments and machines. A Segment is a learning bridge in this process. Its ports are
// machine NICs (QEMU's `-netdev stream`), Host (frames handled in Go) and Tap (an interface in a network namespace,
// which connects a server on the host). A fault (loss, delay or cut) applies to one direction between two ports.
//
// A Spec describes a Machine, which keeps its disks, firmware variables and console across power cycles. The serial
// line, QMP monitor and NICs are socket pairs with one end passed to QEMU. As a result no console output is lost, no
// other process can connect, and each side reads end-of-file when the other dies. QEMU dies with this process
// (PR_SET_PDEATHSIG).
//
// # Locks and goroutines
//
// The lock order is Machine.op (serialises PowerOn and Kill), Network.mu, Machine.mu, Segment.mu, then a queue's
// lock or Console.mu. life.mu, plug.mu and tail.mu are never held with another lock. monitor.op is held during a
// request, for at most qmpTime. Machine.op is the only other lock held while blocking.
//
// A connected port has one goroutine per direction, and unplug waits for both. A running machine has four, for the
// QEMU process (locked to QEMU's parent thread), the console, the monitor and QEMU's messages. The process goroutine
// exits last and closes life.done. Network.Close waits for all goroutines.
//
// # Limits
//
// The limits are MaxMachines machines, MaxSegments segments, MaxPorts ports per segment, maxTable learned addresses
// (frames to further addresses are flooded) and maxFaults faults. A port queues at most queueFrames frames and
// queueBytes bytes, and drops the excess. A console keeps its last consoleSize bytes in memory and consoleFile bytes
// in its file. A capture has two files of captureSize bytes. A monitor message has at most qmpLine bytes and must be
// answered within qmpTime.
//
// All output from a machine (frames, console, monitor messages) is untrusted, and its length is checked and limited.
// The package must never touch the host's network outside a namespace created by the caller, use KVM, or connect
// machines to anything but their segments.
package vm

import "errors"

// ErrOff says that a machine is off, or went off while something waited for it.
var ErrOff = errors.New("the machine is off")

const (
	// MaxMachines is how many machines a network has.
	MaxMachines = 64
	// MaxSegments is how many segments a network has.
	MaxSegments = 16
	// MaxPorts is how many ports a segment has.
	MaxPorts = 128
)
