package image

import (
	"bytes"
	"errors"
	"fmt"
	"math/big"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/inject"
)

// Threads and areas can have a NUMA policy; see set_mempolicy(2) and mbind(2).
const (
	maxNodes     = 1024   // MAX_NUMNODES
	policyOfArea = 1 << 1 // MPOL_F_ADDR
	movePages    = 1 << 1 // MPOL_MF_MOVE
)

// askPolicy asks for that of the thread, or with policyOfArea of an address. The result is nil for the default.
func askPolicy(b *inject.Batch, at uint64, flags int, to **Policy) answer {
	mode, nodes := make([]byte, 4), make([]byte, maxNodes/8)
	call := b.Try(unix.SYS_GET_MEMPOLICY, mode, nodes, maxNodes+1, at, flags)
	return func() error {
		if m := uint32(mode[0]) | uint32(mode[1])<<8; call.Err() == nil && m != 0 { // the kernel may lack NUMA
			*to = &Policy{Mode: m, Nodes: bytes.TrimRight(nodes, "\x00")}
		}
		return nil
	}
}

func (s *Snapshot) askAreaPolicies(b *inject.Batch) (answers []answer) {
	for _, a := range s.areas {
		if a.Kernels == "" && (s.counted || a.hasPolicy) {
			answers = append(answers, askPolicy(b, a.Start, policyOfArea, &a.Policy))
		}
	}
	return answers
}

// policies returns those of all threads and areas.
func (p *Process) policies() (all []*Policy) {
	for _, t := range p.Threads {
		if t.Policy != nil {
			all = append(all, t.Policy)
		}
	}
	for _, a := range p.Areas {
		if a.Policy != nil {
			all = append(all, a.Policy)
		}
	}
	return all
}

func (r *Restorer) checkPolicies() error {
	all := r.policies()
	if len(all) == 0 {
		return nil
	}
	if unix.Access(pathOf(os.Getpid(), "numa_maps"), unix.F_OK) != nil {
		return errors.New("it has a NUMA policy, which this kernel does not support")
	}
	status, err := proc.File(os.Getpid(), "status")
	allowed, known := new(big.Int).SetString(string(bytes.ReplaceAll(proc.Field(status, "Mems_allowed"), []byte(","),
		nil)), 16)
	if !known { // the kernel lacks cpusets
		allowed = big.NewInt(1)
	}
	for _, p := range all {
		for node := range 8 * len(p.Nodes) {
			if p.Nodes[node/8]>>(node%8)&1 != 0 && allowed.Bit(node) == 0 {
				return fmt.Errorf("its NUMA policy names memory node %d, which this machine lacks", node)
			}
		}
	}
	return err
}

// mask returns the nodes as the kernel reads them.
func (p *Policy) mask() []byte { return slices.Concat(p.Nodes, make([]byte, maxNodes/8))[:maxNodes/8] }

func (t *Thread) setPolicy(b *inject.Batch) {
	if t.Policy == nil { // it may have inherited one
		b.Try(unix.SYS_SET_MEMPOLICY, 0, 0, 0)
		return
	}
	b.Call("set its NUMA policy", unix.SYS_SET_MEMPOLICY, t.Policy.Mode, t.Policy.mask(), maxNodes+1)
}

func (a *Area) setPolicy(b *inject.Batch) {
	if a.Policy != nil {
		b.Call("set a NUMA policy", unix.SYS_MBIND, a.Start, a.size(), a.Policy.Mode, a.Policy.mask(), maxNodes+1,
			movePages)
	}
}
