// Command millrace runs an MQTT broker and provides client and administration tools.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func main() {
	if err := run(os.Args[1:], os.Stdin, os.Stdout, os.Stderr); err != nil {
		fail(err)
	}
}

// fail prints err and exits with status 1. It exits within a second even if standard error is
// blocked.
func fail(err error) {
	reported := make(chan struct{})
	go func() { // exits after the write, or with the process
		fmt.Fprintln(os.Stderr, "millrace:", err)
		close(reported)
	}()
	select {
	case <-reported:
	case <-time.After(time.Second):
	}
	os.Exit(1)
}

// run executes the command line args and returns its error instead of exiting.
func run(args []string, in io.Reader, out, errs io.Writer) error {
	root := rootCommand()
	root.SetIn(in)
	root.SetOut(out)
	root.SetErr(errs)
	root.SetArgs(args)
	c, err := root.ExecuteC()
	return describeFlagGroupError(c, err)
}

// versionFlag is the value of a subcommand's --version flag. Cobra prints the command's display
// name before the version, so setting the flag changes the display name to "millrace". A cobra
// version template could do the same, but it would link in text/template and add 6 MB to the
// binary.
type versionFlag struct {
	command *cobra.Command
	set     bool
}

func (v *versionFlag) Type() string   { return "bool" }
func (v *versionFlag) String() string { return strconv.FormatBool(v.set) }

func (v *versionFlag) Set(text string) (err error) {
	v.set, err = strconv.ParseBool(text)
	if v.set {
		v.command.Annotations = map[string]string{cobra.CommandDisplayNameAnnotation: "millrace"}
	}
	return err
}

// addVersionFlag adds --version to f, a flag set of the subcommand c. The flag has no shorthand,
// because users of other brokers expect -v to mean verbose.
func addVersionFlag(c *cobra.Command, f *pflag.FlagSet) {
	c.Version = versionText()
	f.VarPF(&versionFlag{command: c}, "version", "", "show the version").NoOptDefVal = "true"
}

func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "millrace",
		Short: "MQTT 3.1.1 and 5.0 broker with client and admin tools",
		Long: `Millrace is an MQTT 3.1.1 and 5.0 broker with durable queues, clustering and message history.

To get started, run each of these commands in its own terminal:

  millrace serve
  millrace sub 'greetings/#'
  millrace pub greetings/world hello`,
		Args:          argRange(0, 0),
		Version:       versionText(),
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE:          func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	root.PersistentPreRunE = checkEmptyFlags
	root.CompletionOptions.HiddenDefaultCmd = true
	root.SetFlagErrorFunc(describeFlagError)
	help := root.HelpFunc()
	root.SetHelpFunc(func(c *cobra.Command, args []string) {
		c.Flags().VisitAll(showAsSwitch)
		help(c, args)
	})
	root.AddCommand(accessCommand(), alarmCommand(), auditCommand(), timelineCommand(), clientCommand(), keyCommand(), statusCommand(), backupCommand(), benchCommand(), clusterCommand(), configCommand(), dataCommand(), demoCommand(), diskCommand(), explainCommand(), firstUserCommand(), historyCommand(), importCommand(), kubernetesCommand(), pubCommand(), queueCommand(), connectorCommand(), reloadCommand(),
		requestCommand(), restoreCommand(), retainedCommand(), serveCommand(), subCommand(), tenantCommand(), groupCommand(), topCommand(), traceCommand(), userCommand(), verifyCommand(), versionCommand())
	return root
}

// interruptible returns a context that is canceled on SIGINT or SIGTERM. A second signal terminates
// the process if it arrives at least signalDebounce after the first.
func interruptible(c *cobra.Command) (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(c.Context(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, func() { time.AfterFunc(signalDebounce, stop) })
	return ctx, stop
}
