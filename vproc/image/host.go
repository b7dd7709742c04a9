package image

import (
	"os"
	"sync/atomic"

	"ssi/vproc/uring"
)

// Host has the facts about this machine that stay the same while it runs, and buffers for images. A daemon keeps one,
// so that no process is frozen while they are determined. It is safe for concurrent use.
type Host struct {
	machine         *Machine // what programs have found out about it, and rely on
	vdso            []byte   // unchanged; nil if there is none
	kernelAreas     []*Area  // of this process
	vdsoSymbols     *vdsoSymbols
	vdsoError       error // why there are no vdsoSymbols
	clockPatch      clockPatch
	masterOfFilters bool
	loginUser       *uint32 // that of this process, as the following
	sessionKeyring  bool

	Urings uring.Maker

	buffers    chan []byte                // free ones
	lastMounts atomic.Pointer[mountFacts] // most processes have the same mounts
}

const (
	// bufferSize is that of the largest record of data, with its checksum.
	bufferSize = maxData + 4
	// keptBuffers is the number of free buffers. A new one costs page faults, and soon a garbage collection.
	keptBuffers = 2
)

// NewHost examines this machine.
func NewHost() (*Host, error) {
	areas, err := kernelAreas()
	if err != nil {
		return nil, err
	}
	vdso, err := ownVdso(areas)
	if err != nil {
		return nil, err
	}
	h := &Host{vdso: vdso, kernelAreas: areas, clockPatch: findClockPatch(vdso), masterOfFilters: masterOfFilters()}
	h.vdsoSymbols, h.vdsoError = parseVdso(vdso)
	h.loginUser, h.sessionKeyring = loginUserOf(os.Getpid()), hasSessionKeyring()
	h.buffers = make(chan []byte, keptBuffers)
	h.machine, err = thisMachine(vdso)
	return h, err
}

// buffer returns room for a record until done is called.
func (h *Host) buffer() (b []byte, done func()) {
	select {
	case b = <-h.buffers:
	default:
		b = make([]byte, bufferSize)
	}
	return b, func() {
		select {
		case h.buffers <- b:
		default:
		}
	}
}
