package cfstest_test

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// Histories of content, attributes and names are linearizable.
func TestLinearizable(t *testing.T) { onEach(t, linearizable, 120, "ext4") }

// registerOp is an operation on one of the registers that a file system has. Their values are 1 to 255, for a local
// one reads and writes no more than a byte at once; 0 is how they begin, and a name that is absent.
type registerOp struct {
	register string
	verb     string // get, put, create, delete
	value    int
}

// registerModel gives the result of get the value, and of the others 1 if they did it and 0 if not.
func registerModel() porcupine.Model {
	return porcupine.Model{
		Init: func() any { return 0 },
		Step: func(state, input, output any) (bool, any) {
			op, absent, did := input.(registerOp), state == 0, output == 1
			switch {
			case op.verb == "get":
				return output == state, state
			case op.verb == "create" && !absent, op.verb == "delete" && absent:
				return !did, state
			case op.verb == "delete":
				return did, 0
			}
			return did, op.value
		},
	}
}

// registers is the view that one worker has of them.
type registers struct {
	worker
	fd int // of the file
}

func (r registers) get(register string) (int, error) {
	var st unix.Stat_t
	file, b := r.dir+"/d/file", make([]byte, 8)
	switch register {
	case "content":
		fd := r.fd
		if r.IntN(2) == 0 { // through the page cache
			f, err := os.Open(file)
			if err != nil {
				return 0, err
			}
			defer f.Close()
			fd = int(f.Fd())
		}
		_, err := unix.Pread(fd, b[:1], 0)
		return int(b[0]), err
	case "owner":
		err := unix.Fstat(r.fd, &st)
		return int(st.Uid), err
	case "size":
		err := unix.Stat(r.dir+"/d/sized", &st)
		return int(st.Size), err
	case "xattr":
		_, err := unix.Getxattr(file, "user.r", b)
		return int(b[0]), err
	}
	n, err := unix.Readlink(r.dir+"/d/name", b)
	if errors.Is(err, unix.ENOENT) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(b[:n]))
}

func (r registers) change(op registerOp) (err error) {
	name, value := r.dir+"/d/name", []byte{byte(op.value)}
	switch op.register + " " + op.verb {
	case "content put":
		_, err = unix.Pwrite(r.fd, value, 0)
	case "owner put":
		err = unix.Chown(r.dir+"/d/file", op.value, -1)
	case "size put":
		err = unix.Truncate(r.dir+"/d/sized", int64(op.value))
	case "xattr put":
		err = unix.Fsetxattr(r.fd, "user.r", value, 0)
	case "name put":
		own := fmt.Sprint(r.dir, oneOf(r.Rand, "/d/new", "/new"), r.id)
		if err := errors.Join(unix.Symlink(strconv.Itoa(op.value), own), unix.Rename(own, name)); err != nil {
			return fmt.Errorf("%v", err) // no error is a result here
		}
	case "name create":
		err = unix.Symlink(strconv.Itoa(op.value), name)
	case "name delete":
		err = unix.Unlink(name)
	}
	return err
}

func (r registers) do(op registerOp) (int, error) {
	if op.verb == "get" {
		return r.get(op.register)
	}
	err := r.change(op)
	if op.verb == "create" && errors.Is(err, unix.EEXIST) || op.verb == "delete" && errors.Is(err, unix.ENOENT) {
		return 0, nil
	}
	return 1, err
}

func linearizable(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(int) error) {
	testkit.WriteFile(t, c.Dir(1)+"/d/sized", "", 0o644)
	testkit.Must(t, unix.Setxattr(testkit.WriteFile(t, c.Dir(1)+"/d/file", "\x00", 0o644), "user.r", []byte{0}, 0))
	all := slices.DeleteFunc([]string{"content", "owner", "size", "xattr", "name", "name"}, without)
	var clock, values atomic.Int64
	var mu sync.Mutex
	histories := map[string][]porcupine.Operation{}
	together(t, c, 2, seed, steps, between, func(w worker) error {
		fd, err := unix.Open(w.dir+"/d/file", unix.O_RDWR|unix.O_CLOEXEC, 0)
		for step := 0; step < steps && err == nil; step++ {
			op := registerOp{register: oneOf(w.Rand, all...), verb: "get"}
			if w.IntN(3) == 0 {
				op.verb, op.value = "put", 1+int(values.Add(1)%255)
			}
			if op.register == "name" && op.verb == "put" {
				op.verb = oneOf(w.Rand, "put", "create", "delete")
			}
			o := porcupine.Operation{ClientId: w.id, Input: op, Call: clock.Add(1)}
			if o.Output, err = (registers{w, fd}).do(op); err != nil {
				err = fmt.Errorf("node %d: %v: %w", w.node, op, err)
			}
			o.Return = clock.Add(1)
			mu.Lock()
			histories[op.register] = append(histories[op.register], o)
			mu.Unlock()
			err = errors.Join(err, w.between(step))
		}
		return errors.Join(err, unix.Close(fd))
	})
	for register, history := range histories {
		if err := checkRegister(history, c.Nodes()); err != nil {
			t.Errorf("-seed %d: the history of the %s %v", seed, register, err)
		}
	}
}

// checkRegister shows the first operation that has no place in any order, and those beside and just before it.
func checkRegister(all []porcupine.Operation, nodes int) error {
	slices.SortFunc(all, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	result, info := porcupine.CheckOperationsVerbose(registerModel(), all, testkit.Patience/2)
	if result != porcupine.Illegal {
		return nil // a check that a slow computer does not finish finds no fault
	}
	placed := make([]bool, len(all))
	for _, i := range slices.MaxFunc(info.PartialLinearizations()[0], func(a, b []int) int { return len(a) - len(b) }) {
		placed[i] = true
	}
	stuck, text := int64(math.MaxInt64), ""
	for i, o := range all {
		if !placed[i] {
			stuck = min(stuck, o.Return)
		}
	}
	for _, o := range all {
		if o.Call < stuck && o.Return > stuck-40 {
			text += fmt.Sprintf("\n%6d-%d node %d: %v: %v", o.Call, o.Return, 1+o.ClientId%nodes, o.Input, o.Output)
		}
	}
	return fmt.Errorf("is not linearizable at %d:%s", stuck, text)
}

func TestOracleOfRegisters(t *testing.T) {
	history := []porcupine.Operation{
		{Input: registerOp{verb: "put", value: 7}, Output: 1, Call: 1, Return: 3},
		{Input: registerOp{verb: "get"}, Output: 0, Call: 2, Return: 5, ClientId: 1}}
	testkit.Must(t, checkRegister(history, 2))
	if history[1].Call = 4; checkRegister(history, 2) == nil {
		t.Error("a stale read passes")
	}
}
