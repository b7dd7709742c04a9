package steer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/socket"
)

const relayVariable = "SSI_TEST_RELAY"

func TestMain(m *testing.M) {
	if spec := os.Getenv(relayVariable); spec != "" {
		runInherited(spec)
		return
	}
	m.Run()
}

// runInherited runs the two relays whose descriptors this process has inherited.
func runInherited(spec string) {
	stored, count := &StoredRelay{Version: journalVersion}, 0
	fmt.Sscan(spec, &stored.Type, &stored.Packets, &count)
	var files []*os.File
	for i := range count {
		files = append(files, os.NewFile(uintptr(3+i), "stored"))
	}
	var wg sync.WaitGroup
	for set := range slices.Chunk(files, count/2) {
		r, err := openRelay(stored, set)
		if err != nil {
			panic(err)
		}
		wg.Go(func() {
			if r.resume(context.Background()) != nil || r.run() || r.failure != nil {
				panic(r.failure)
			}
		})
	}
	wg.Wait()
}

// channelOf returns the reading and the writing end of a pipe or socket pair.
func channelOf(t *testing.T, kind int, packets bool) (ends [2]int) {
	var err error
	if kind != 0 {
		ends, err = unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	} else if ends, err = sys.Pipe(stageSize); err == nil && packets {
		err = writePackets(ends[1])
	}
	testkit.Must(t, err)
	return ends
}

func fileOf(t *testing.T, fd int) *os.File {
	f := os.NewFile(uintptr(fd), "end")
	t.Cleanup(func() { f.Close() })
	_ = f.SetDeadline(time.Now().Add(2 * time.Minute))
	return f
}

// relayedChannel returns the ends of a channel that leads through two relays, and the files that these would store.
func relayedChannel(t *testing.T, kind int, packets bool) (reader, writer *os.File, stored []*os.File) {
	from, to, far := channelOf(t, kind, packets), channelOf(t, kind, packets), channelOf(t, unix.SOCK_STREAM, false)
	for i, near := range []int{from[0], to[1]} {
		r, err := newRelay(near, far[i], kind, i == 1, i == 0, packets)
		testkit.Must(t, err)
		for _, fd := range r.descriptors() {
			if own, err := dup(*fd); err == nil {
				stored = append(stored, fileOf(t, own))
			}
		}
		r.close()
	}
	return fileOf(t, to[0]), fileOf(t, from[1]), stored
}

// messagesOf returns a generator that always yields the same sequence.
func messagesOf(largest int) func() []byte {
	source, noise := rand.NewChaCha8([32]byte{}), make([]byte, 1<<20)
	_, _ = source.Read(noise)
	dice := rand.New(source)
	return func() []byte { return noise[dice.IntN(len(noise)-largest):][:1+dice.IntN(largest)] }
}

// TestRelayKilled repeatedly kills a process that runs two busy relays.
func TestRelayKilled(t *testing.T) {
	for name, test := range map[string]struct {
		kind, largest, window int
		packets               bool
	}{
		"pipe":        {0, 200000, 16, false},
		"short lines": {0, 80, 16, false},
		"long lines":  {0, sys.PipeBuffer, 256, false},
		"packet pipe": {0, sys.PipeBuffer, 256, true},
		"stream":      {unix.SOCK_STREAM, 200000, 16, false},
		"datagrams":   {unix.SOCK_DGRAM, 100000, 16, true},
		"packets":     {unix.SOCK_SEQPACKET, 100000, 16, true},
	} {
		t.Run(name, func(t *testing.T) {
			reader, writer, stored := relayedChannel(t, test.kind, test.packets)
			var wg sync.WaitGroup
			var stop atomic.Bool
			sent, received := make(chan []byte, test.window), make(chan struct{})
			wg.Go(func() {
				defer close(sent)
				for next := messagesOf(test.largest); !stop.Load(); {
					message := next()
					sent <- message
					_, _ = writer.Write(message) // the reader notices a failure
				}
			})
			wg.Go(func() {
				checkMessages(t, reader, test.packets, sent, received, &stop)
				writer.Close()
				close(received)
				for range sent {
				}
			})
			for range 25 {
				daemon := exec.Command(os.Args[0])
				daemon.Env = []string{fmt.Sprintf("%s=%d %t %d", relayVariable, test.kind, test.packets, len(stored))}
				daemon.ExtraFiles, daemon.Stderr = stored, os.Stderr
				testkit.Must(t, daemon.Start())
				for range 1 + rand.IntN(3*test.window) {
					<-received
				}
				_, _ = daemon.Process.Kill(), daemon.Wait()
			}
			stop.Store(true)
			reader.Close()
			for range received {
			}
			wg.Wait()
		})
	}
}

// checkMessages reads the messages that were sent and reports each, until reading fails.
func checkMessages(t *testing.T, r io.Reader, packets bool, sent <-chan []byte, received chan<- struct{},
	stop *atomic.Bool) {
	buffer := make([]byte, maxMessage)
	for want := range sent {
		room, least := buffer[:len(want)], len(want)
		if packets {
			room, least = buffer, 1
		}
		if n, err := io.ReadAtLeast(r, room, least); !bytes.Equal(room[:n], want) {
			if !stop.Swap(true) {
				t.Errorf("got %d wrong bytes and error %v; want %d bytes", n, err, len(want))
			}
			return
		}
		received <- struct{}{}
	}
}

// Short messages share the buffers of a pipe, as they do after write(2).
func TestRelayPacksShortWrites(t *testing.T) {
	pipe := channelOf(t, 0, false)
	fileOf(t, pipe[0])
	r, err := newRelay(pipe[1], -1, 0, true, false, false)
	testkit.Must(t, err)
	defer r.close()
	const count = 100
	for range count {
		testkit.Must(t, r.in.load(r.frame(nil, []byte("x"))))
		r.writeNear()
	}
	if n := sys.Unread(pipe[0]); n != count {
		t.Errorf("the pipe has %d bytes; want %d", n, count)
	}
}

// A relay keeps its connection until the last data has arrived, even if the other side is still sending.
func TestRelayDeliversAfterClose(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	testkit.Must(t, err)
	defer listener.Close()
	far, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, err)
	testkit.Must(t, unix.Connect(far, socket.SockaddrOf(listener.Addr().(*net.TCPAddr).AddrPort())))
	peer, err := listener.Accept()
	testkit.Must(t, err)
	defer peer.Close()
	sent, err := unix.SendmsgN(far, make([]byte, 16<<20), nil, nil, unix.MSG_DONTWAIT)
	testkit.Must(t, err)

	s := New(Config{})
	defer s.Close()
	r, err := newRelay(-1, far, unix.SOCK_STREAM, false, false, false)
	testkit.Must(t, errors.Join(err, s.admit(r, 0)))
	s.start(r)
	<-r.halted
	_, err = peer.Write([]byte("late"))
	testkit.Must(t, err)
	if n, err := io.Copy(io.Discard, peer); int(n) != sent || err != nil {
		t.Errorf("got %d bytes and error %v; want %d bytes", n, err, sent)
	}
	testkit.Eventually(t, "the relay has ended", func() bool { return !s.InUse() })
}

// A peer that closes with unread input resets the socket. What it wrote before must still arrive.
func TestRelayReadsAfterReset(t *testing.T) {
	near, far := channelOf(t, unix.SOCK_STREAM, false), channelOf(t, unix.SOCK_STREAM, false)
	defer unix.Close(far[1])
	r, err := newRelay(near[0], far[0], unix.SOCK_STREAM, true, true, false)
	testkit.Must(t, err)
	defer r.close()
	for _, fd := range near {
		_, err := unix.Write(fd, []byte("reply"))
		testkit.Must(t, err)
	}
	testkit.Must(t, unix.Close(near[1]))
	if r.readNear(); string(r.out.pending()) != "reply" {
		t.Errorf("the relay has read %q", r.out.pending())
	}
}
