package lab

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/applet"
	"ssi/internal/id"
)

func (c *commands) cut() *cobra.Command {
	var oneWay bool
	cmd := c.verb("cut A B [--one-way]", "cut the network between two nodes",
		`cut drops all traffic between nodes A and B, including broadcasts; other nodes
still reach both. --one-way drops only traffic from A to B. heal removes the
fault.`, `  ssi lab cut 1 2
  ssi lab cut 1 2 --one-way`, 2, 2, func(ctx context.Context, l *Lab, args []string) error {
			a, b, err := c.pair(args)
			if err != nil {
				return err
			}
			return l.Cut(ctx, a, b, oneWay)
		})
	cmd.Flags().BoolVar(&oneWay, "one-way", false, "drop only traffic from A to B")
	return cmd
}

func (c *commands) heal() *cobra.Command {
	return c.verb("heal [A [B]]", "remove network faults",
		`heal removes cuts, delays and packet loss: between A and B, for node A, or in the
whole lab.`, `  ssi lab heal
  ssi lab heal 1 2`, 0, 2, func(ctx context.Context, l *Lab, args []string) error {
			a, b, err := c.pair(args)
			if err != nil {
				return err
			}
			return l.Heal(ctx, a, b)
		})
}

func (c *commands) delay() *cobra.Command {
	return c.verb("delay NODE|A:B TIME", "delay network traffic",
		`delay holds back every frame that NODE sends and receives, or those between A and
B in each direction, by TIME (at most 10s); a round trip takes twice that. A TIME
of 0 removes the delay.`, `  ssi lab delay 2 50ms
  ssi lab delay 1:3 200ms
  ssi lab delay 2 0`, 2, 2, func(ctx context.Context, l *Lab, args []string) error {
			a, b, err := c.pair(strings.Split(args[0], ":"))
			if err != nil {
				return err
			}
			d, err := time.ParseDuration(args[1])
			if err != nil {
				return applet.Usagef("%q is not a duration such as 50ms or 1.5s", args[1])
			}
			return l.Delay(ctx, a, b, d)
		})
}

func (c *commands) loss() *cobra.Command {
	return c.verb("loss NODE|A:B SHARE", "drop a share of network traffic",
		`loss randomly drops SHARE percent of the frames that NODE sends and receives, or
of those between A and B. 0 removes the fault. The --seed option of up determines
which frames are dropped.`, `  ssi lab loss 2 10%
  ssi lab loss 1:3 0.5%`, 2, 2, func(ctx context.Context, l *Lab, args []string) error {
			a, b, err := c.pair(strings.Split(args[0], ":"))
			if err != nil {
				return err
			}
			percent, err := strconv.ParseFloat(strings.TrimSuffix(args[1], "%"), 64)
			if err != nil {
				return applet.Usagef("%q is not a percentage such as 10%%", args[1])
			}
			return l.Loss(ctx, a, b, percent/100)
		})
}

// pair reads up to two nodes.
func (c *commands) pair(args []string) (a, b id.Node, err error) {
	if len(args) > 2 {
		return 0, 0, applet.Usagef("name one node, or two as A:B")
	}
	for i, to := range []*id.Node{&a, &b} {
		if i < len(args) && err == nil {
			*to, err = c.node(args[i])
		}
	}
	return a, b, err
}
