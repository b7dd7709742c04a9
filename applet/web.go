package applet

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/config"
)

func newWeb(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "web",
		Long: `web manages the web view: a live map of the nodes and their processes, and /metrics
for Prometheus. Each node daemon serves it by HTTPS, for the whole cluster.
Without a command it prints this node's URL.`,
		Example: `  ssi web on
  ssi web ca >ssi-ca.pem
  ssi web login`,
		Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error { return webStatus(cmd, env, api.MethodWebStatus, nil) },
	}
	off := &cobra.Command{
		Use: "off", Short: "turn the web view off",
		Long: `off stops the web view on all nodes, except those that set listen in [web] of
their ssi.toml.`,
		Example: `  ssi web off`,
		RunE:    func(cmd *cobra.Command, _ []string) error { return webStatus(cmd, env, api.MethodWebSwitch, nil) },
	}
	logout := &cobra.Command{
		Use: "logout", Short: "end all sessions",
		Long:    `logout invalidates all sessions and login links on all nodes. Requires root.`,
		Example: `  ssi web logout`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return answer(cmd, env, api.MethodWebLogout, nil, func(io.Writer, struct{}) {})
		},
	}
	for _, c := range []*cobra.Command{webOn(env), off, webLogin(env), logout, webCA(env), webToken(env)} {
		c.Args = Args(0, 0)
		cmd.AddCommand(Manual(c, ExitPlain, "ssi-web(1)"))
	}
	cmd.Flags().Bool("json", false, "print it as JSON")
	return Manual(cmd, ExitPlain, "ssi-status(1)")
}

func webStatus(cmd *cobra.Command, env *Env, method string, params any) error {
	s, err := Call[api.WebStatus](cmd.Context(), env, method, params)
	if err != nil {
		return err
	} else if s.Error != "" {
		return errors.New(s.Error)
	}
	return output(cmd, env, s, func(w io.Writer) {
		if s.URL == "" {
			fmt.Fprintln(w, "This node does not serve the web view; enable it with `ssi web on`.")
		} else {
			fmt.Fprintf(w, "This node serves the web view at %s; log in with `ssi web login`.\n", s.URL)
		}
	})
}

func webOn(env *Env) *cobra.Command {
	var p api.WebSwitchParams
	cmd := &cobra.Command{
		Use: "on [--listen [IP]:PORT] [--name NAME…]", Short: "turn the web view on for all nodes",
		Long: `on starts the web view on all nodes, including those that join later. A node that
sets listen in [web] of its ssi.toml uses that address instead. Requires root.`,
		Example: `  ssi web on --listen :443 --name cluster.example.org`,
		RunE:    func(cmd *cobra.Command, _ []string) error { return webStatus(cmd, env, api.MethodWebSwitch, p) },
	}
	cmd.Flags().StringVar(&p.Listen, "listen", config.WebListen, "listen at `[IP]:PORT`")
	cmd.Flags().StringSliceVar(&p.Names, "name", nil, "additional `NAME` or address for the certificates")
	return cmd
}

func webLogin(env *Env) *cobra.Command {
	var p api.WebLoginParams
	cmd := &cobra.Command{
		Use: "login [--read-only]", Short: "print a one-time login link",
		Long: `login prints a link that is valid once, for five minutes, on this node. The
session lasts twelve hours. Root's sessions can migrate processes; others are
read-only.`,
		Example: `  ssi web login`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return answer(cmd, env, api.MethodWebLogin, p, func(w io.Writer, l api.WebLink) {
				if fmt.Fprintln(w, l.URL); isTerminal(env.Stdout) {
					fmt.Fprintf(w, "The link works once, until %s.\n", l.Expires.Local().Format(time.TimeOnly))
				}
			})
		},
	}
	cmd.Flags().BoolVar(&p.ReadOnly, "read-only", false, "make the session read-only, even for root")
	cmd.Flags().Bool("json", false, "print it as JSON")
	return cmd
}

func webCA(env *Env) *cobra.Command {
	return &cobra.Command{
		Use: "ca", Short: "print the certificate that browsers have to trust",
		Long:    `ca prints the CA certificate that signs the web view's certificates.`,
		Example: `  ssi web ca >ssi-ca.pem`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := Call[api.WebStatus](cmd.Context(), env, api.MethodWebStatus, nil)
			if err == nil && s.CA == "" {
				return errors.New("no certificate exists yet; run `ssi web on` first")
			} else if err == nil {
				_, err = io.WriteString(env.Stdout, s.CA)
			}
			return err
		},
	}
}

func webToken(env *Env) *cobra.Command {
	var p api.WebTokenParams
	cmd := &cobra.Command{
		Use: "token [--new]", Short: "print the token for Prometheus",
		Long:    `token prints the bearer token that opens /metrics on all nodes, and nothing else.`,
		Example: `  ssi web token >/etc/prometheus/ssi.token`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return answer(cmd, env, api.MethodWebToken, p, func(w io.Writer, t api.WebToken) {
				fmt.Fprintln(w, t.Token)
			})
		},
	}
	cmd.Flags().BoolVar(&p.New, "new", false, "replace the token with a new one")
	return cmd
}
