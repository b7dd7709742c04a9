package retry

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

func TestRunningTimeoutExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, cancel := WithRunningTimeout(t.Context(), time.Minute, io.EOF)
		defer cancel()
		if <-ctx.Done(); time.Since(began) != time.Minute || !errors.Is(context.Cause(ctx), io.EOF) {
			t.Errorf("ended after %v with %v", time.Since(began), context.Cause(ctx))
		}
	})
}

func TestRunningTimeoutOutlastsStop(t *testing.T) {
	began := time.Now()
	ctx, cancel := WithRunningTimeout(t.Context(), 3*time.Second, io.EOF)
	defer cancel()
	stop := exec.Command("sh", "-c", "kill -STOP $0; sleep 3; kill -CONT $0", strconv.Itoa(os.Getpid()))
	if err := stop.Run(); err != nil {
		t.Fatal(err)
	}
	if <-ctx.Done(); time.Since(began) < 5*time.Second {
		t.Errorf("ended after %v, of which the process was stopped for 3s", time.Since(began))
	}
}
