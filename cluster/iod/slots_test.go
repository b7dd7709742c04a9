package iod

import (
	"context"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/wire"
)

func TestSlots(t *testing.T) {
	const rejected = 0
	table, runs := &slotTable{}, int64(0)
	expect := func(what string, from id.Node, head slotHeader, want int64) {
		t.Helper()
		reply, err := table.run(t.Context(), from, wire.Append(nil, head),
			func(context.Context, []byte) (proto.Message, error) {
				runs++
				return wrapperspb.Int64(runs), nil
			})
		got, _ := reply.(*wrapperspb.Int64Value)
		if got.GetValue() != want || errno.Is(err, errno.NotFound) != (want == rejected) {
			t.Errorf("%s: reply %v, error %v; want %d", what, reply, err, want)
		}
	}
	first, other := table.create(2), table.create(3)
	expect("first attempt", 2, slotHeader{first, 1}, 1)
	expect("another slot", 2, slotHeader{table.create(2), 1}, 2)
	expect("second attempt", 2, slotHeader{first, 1}, 1)
	expect("next request", 2, slotHeader{first, 2}, 3)
	expect("delayed attempt", 2, slotHeader{first, 1}, rejected)
	expect("another node's slot", 3, slotHeader{first, 3}, rejected)
	for range maxSlots {
		table.create(2)
	}
	expect("replaced slot", 2, slotHeader{first, 3}, rejected)
	expect("idle node", 3, slotHeader{other, 1}, 4)
	table = &slotTable{}
	table.create(3)
	expect("after a restart", 3, slotHeader{other, 1}, rejected)
}
