package main

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
)

// configFlags holds the flags that select a configuration file and override its settings.
type configFlags struct {
	file, mqtt, ws, admin, data, cluster, join string
	set                                        []string

	isForNode   bool        // see config.LoadForNode
	hadContent  atomic.Bool // an earlier load found content
	hasReadPipe atomic.Bool
}

func (c *configFlags) addFlags(f *pflag.FlagSet) {
	c.addLocationFlags(f)
	f.StringVar(&c.mqtt, "mqtt", "", "MQTT listen `address`, as HOST:PORT or :PORT; \"off\" disables the listener")
	f.StringVar(&c.ws, "ws", "", "WebSocket listen `address`, served at /mqtt; \"off\" disables the listener")
	f.StringVar(&c.admin, "admin", "", "listen `address` for the admin API, dashboard, health checks and metrics; \"off\" disables them")
	f.StringVar(&c.cluster, "cluster", "", "listen `address` for connections from other cluster nodes")
	f.StringVar(&c.join, "join", "", "comma-separated `addresses` of the nodes to form or join a cluster with")
	f.StringArrayVar(&c.set, "set", nil, "override any setting, as `section.key=value` (repeatable)")
}

// addLocationFlags adds the --config and --data flags, which locate a node's files.
func (c *configFlags) addLocationFlags(f *pflag.FlagSet) {
	f.StringVarP(&c.file, "config", "c", os.Getenv("MILLRACE_CONFIG"), "YAML configuration `file` (env: MILLRACE_CONFIG)")
	f.StringVar(&c.data, "data", "", "data `directory` (alias: --data-dir)")
	f.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if name == "data-dir" { // alias that matches the setting node.data_dir
			name = "data"
		}
		return pflag.NormalizedName(name)
	})
}

// settingLine matches a line of YAML that has a key and is not a comment.
var settingLine = regexp.MustCompile(`(?m)^[^#\n]*:`)

// load returns the effective configuration from the file, the environment and the flags.
func (c *configFlags) load() (*config.Config, error) {
	// A file that a failed command has truncated would reset every setting, including the tokens.
	if info, err := os.Stat(c.file); err == nil && info.Mode().IsRegular() { // not a pipe
		if text, err := os.ReadFile(c.file); err == nil && settingLine.Match(text) {
			c.hadContent.Store(true)
		} else if err == nil && c.hadContent.Load() {
			return nil, fmt.Errorf("%s is empty; restore its content", c.file)
		} else if err == nil && len(text) == 0 {
			fmt.Fprintf(os.Stderr, "millrace: warning: %s is empty, so the default settings apply\n", c.file)
		}
	} else if err == nil && info.Mode()&os.ModeNamedPipe != 0 && c.hasReadPipe.Swap(true) {
		return nil, fmt.Errorf("%s is a pipe, and cannot be read again; restart the node to change its settings", c.file)
	}
	var flags []config.Flag
	listener := func(flag, address string) {
		switch address {
		case "":
		case "off":
			flags = append(flags, config.Flag{Name: "--" + flag, Key: "listeners." + flag, Value: address})
		default:
			flags = append(flags,
				config.Flag{Name: "--" + flag, Key: "listeners." + flag + ".type", Value: flag},
				config.Flag{Name: "--" + flag, Key: "listeners." + flag + ".address", Value: address})
		}
	}
	listener("mqtt", c.mqtt)
	listener("ws", c.ws)
	if c.admin != "" {
		flags = append(flags, config.Flag{Name: "--admin", Key: "admin.address", Value: strings.TrimPrefix(c.admin, "off")})
	}
	if c.data != "" {
		flags = append(flags, config.Flag{Name: "--data", Key: "node.data_dir", Value: c.data})
	}
	if c.cluster != "" {
		flags = append(flags, config.Flag{Name: "--cluster", Key: "cluster.address", Value: c.cluster})
	}
	if c.join != "" {
		flags = append(flags, config.Flag{Name: "--join", Key: "cluster.join", Value: c.join})
	}
	for _, assignment := range c.set {
		key, value, ok := strings.Cut(assignment, "=")
		if !ok {
			return nil, fmt.Errorf("invalid --set %s: must be section.key=value", assignment)
		}
		flags = append(flags, config.Flag{Name: "--set", Key: key, Value: value})
	}
	source := config.Source{File: c.file, Env: os.Environ(), Flags: flags}
	if c.isForNode {
		return config.LoadForNode(source)
	}
	return config.Load(source)
}

func configCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "config",
		Short: "Validate, show or change the configuration",
		Args:  argRange(0, 0),
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(
		configApplyCommand(), configDiffCommand(), configSetCommand(), configUnsetCommand(), configRollbackCommand(), configHistoryCommand(),
		configExportCommand(), configShowCommand(), configCheckCommand(), configImportCommand(), configPrintCommand(),
	)
	return c
}

func configCheckCommand() *cobra.Command {
	var s configFlags
	c := &cobra.Command{
		Use:   "check",
		Short: "Validate the configuration and report all errors",
		Long: `Validate the configuration that "millrace serve" would load from the file, environment
variables and flags. Every error is reported with its location.

The command runs the same startup checks as serve, as the current user: it loads the
certificates, briefly binds the listen addresses, and checks that the data directory is
writable. It changes nothing, and is safe to run while a node uses the same configuration.`,
		Example: "  millrace config check -c millrace.yaml",
		Args:    argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			conf, err := s.load()
			if err != nil {
				return err
			}
			check := millrace.Check
			if s.isForNode {
				check = node.CheckStart
			}
			if err := check(conf); err != nil {
				return err
			}
			for _, w := range node.Warnings(conf) {
				fmt.Fprintln(c.ErrOrStderr(), "warning:", w)
			}
			name := cmp.Or(s.file, "configuration")
			fmt.Fprintf(c.OutOrStdout(), "%s: valid; listeners: %s\n", name, strings.Join(conf.ListenerNames(), ", "))
			return nil
		},
	}
	s.addFlags(c.Flags())
	c.Flags().BoolVar(&s.isForNode, "before-start", false, "ignore missing secrets of features and, on a cluster node, the cluster settings, because those need not prevent a start")
	return c
}

func configPrintCommand() *cobra.Command {
	var s configFlags
	var defaults, bare bool
	c := &cobra.Command{
		Use:   "print",
		Short: "Print the effective or default configuration as commented YAML",
		Example: `  millrace config print --defaults > millrace.yaml
  MILLRACE_LIMITS__MAX_INFLIGHT=10 millrace config print --no-comments -c millrace.yaml`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			if defaults {
				return config.Default().WriteYAML(c.OutOrStdout(), !bare)
			}
			conf, err := s.load()
			if err != nil {
				return err
			}
			return conf.WriteYAML(c.OutOrStdout(), !bare)
		},
	}
	s.addFlags(c.Flags())
	c.Flags().BoolVar(&defaults, "defaults", false, "print the default configuration, ignoring the file, environment and flags")
	c.Flags().BoolVar(&bare, "no-comments", false, "omit the comments")
	return c
}
