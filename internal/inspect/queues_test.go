package inspect

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestUnixQueues(t *testing.T) {
	in := load(t)
	pair := func(kind int) [2]int {
		ends, err := unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
		testkit.Must(t, err)
		t.Cleanup(func() { _, _ = unix.Close(ends[0]), unix.Close(ends[1]) })
		return ends
	}
	datagrams, texts := pair(unix.SOCK_DGRAM), []string{"", "1", "", strings.Repeat("x", 24), strings.Repeat("yz", 999)}
	for _, text := range texts {
		testkit.Must(t, unix.Send(datagrams[0], []byte(text), 0))
	}
	received, err1 := in.UnixReceived(datagrams[1])
	sent, err2 := in.UnixSent(datagrams[0])
	if err := errors.Join(err1, err2); err != nil || len(received) != len(texts) || len(sent) != len(texts) {
		t.Fatal(received, sent, err)
	}
	for i, text := range texts {
		if received[i].Size != len(text) || received[i].HasFiles || string(sent[i].Data) != text {
			t.Errorf("datagram %d is %+v and %+v", i, received[i], sent[i])
		}
	}

	stream := pair(unix.SOCK_STREAM)
	testkit.Must(t, unix.Send(stream[0], make([]byte, 20000), 0))
	urgent := unix.Send(stream[0], []byte("!"), unix.MSG_OOB) == nil
	sent, err := in.UnixSent(stream[0])
	if err != nil || len(sent[0].Data) == sent[0].Size || sent[len(sent)-1].Urgent != urgent {
		t.Errorf("%.200s: %v", fmt.Sprint(sent), err)
	}
	for range 20 {
		testkit.Must(t, unix.Send(stream[0], make([]byte, 3000), 0))
	}
	if _, err := in.UnixSent(stream[0]); !errors.Is(err, unix.E2BIG) {
		t.Errorf("a long queue: %v", err)
	}
}
