package storage

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/api"
)

func TestSearchWithHungDevice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hungReads atomic.Int32
		answer := make(chan struct{})
		s := newDeviceSearch(func(device string) (string, error) {
			if device == "hung" {
				hungReads.Add(1)
				<-answer
			}
			return map[string]string{"disk": "u", "hung": "u", "other": "v"}[device], nil
		}, readTimeout)
		expect := func(devices string, stamped bool, want string, wait time.Duration) {
			t.Helper()
			began := time.Now()
			device, err := s.find(t.Context(), strings.Fields(devices), api.SharedDisk{UUID: "u"}, stamped)
			if got := fmt.Sprint(device, " ", err); !strings.Contains(got, want) || time.Since(began) != wait {
				t.Errorf("%s: %q after %v; want %q after %v", devices, got, time.Since(began), want, wait)
			}
		}
		expect("other disk", false, "disk <nil>", 0)
		expect("other", false, "disk not found", 0)
		expect("hung disk", true, "disk <nil>", readTimeout)
		expect("hung disk", true, "disk <nil>", 0)
		expect("hung disk", false, "no response within 5s from hung", 0)
		expect("hung other", true, "no response within 5s from hung", 0)
		if hungReads.Load() != 1 {
			t.Errorf("%d reads are blocked", hungReads.Load())
		}
		close(answer)
		synctest.Wait()
		expect("hung disk", true, "more than one device", 0)
	})
}
