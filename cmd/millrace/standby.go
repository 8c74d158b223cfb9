package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/storage"
)

// runStandby starts a standby and runs it until it stops.
func runStandby(ctx context.Context, conf *config.Config, load func() (*config.Config, error), log *slog.Logger, signals <-chan os.Signal) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	reloads := make(chan struct{}, 1)
	go func() { // exits when runStandby returns
		for ctx.Err() == nil {
			select {
			case sig := <-signals:
				if sig != syscall.SIGHUP {
					cancel(errInterrupted)
				} else if len(reloads) == 0 {
					reloads <- struct{}{}
				}
			case <-ctx.Done():
			}
		}
	}()
	s, err := node.StartStandby(ctx, conf, log)
	if errors.Is(err, errInterrupted) {
		return nil
	} else if err != nil {
		return err
	}
	log.Info("ready", "version", versionText(), "node", conf.Node.Name, "role", "standby", "admin", s.AdminAddr(), "data", conf.Node.DataDir)
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-s.Failed():
			cancel(nil)
		case <-reloads:
			if conf, err = load(); err == nil {
				err = s.Reload(conf)
			}
			if err != nil {
				log.Error("failed to reload the configuration", "error", err)
			} else {
				log.Info("reloaded the admin tokens and certificate; other settings of a standby need a restart")
			}
		}
	}
	if err = s.Stop(); storage.IsDamage(err) {
		err = fmt.Errorf("%w; empty the data directory, remove the standby from the cluster, and start it again", err)
	}
	log.Info("stopped")
	return err
}

func clusterPromoteCommand() *cobra.Command {
	var s configFlags
	var incomplete bool
	c := &cobra.Command{
		Use:   "promote",
		Short: "Turn a stopped standby into the first node of a new cluster",
		Long: `Disaster recovery for a cluster whose site is lost. The command converts the data directory
of a stopped standby, and prints the time up to which it has everything that the cluster had
acknowledged. A promotion cannot be undone.

Stop the nodes of the old cluster first, and keep them from restarting. They cannot join the
new cluster, but would go on serving clients and running connectors.`,
		Example: `  millrace cluster promote -c /etc/millrace/millrace.yaml
  millrace cluster promote --data millrace-data`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			conf, err := s.load()
			if err != nil {
				return err
			}
			dir, out := conf.Node.DataDir, c.OutOrStdout()
			promoted, err := storage.Promote(storage.SystemDisk(), dir, incomplete)
			if errors.Is(err, storage.ErrIncomplete) {
				return fmt.Errorf("%s: %w; let it catch up, restore a backup, or pass --incomplete to accept the loss", dir, err)
			} else if err != nil {
				return dataDirError(dir, err)
			}
			if point := promoted.RecoveryPoint; point.IsZero() {
				fmt.Fprintf(out, "promoted %s; it had not finished its first copy, so any data can be missing\n", dir)
			} else {
				fmt.Fprintf(out, "promoted %s; it has everything that was acknowledged before %s (%v ago)%s\n", dir, point.Format(time.RFC3339), time.Since(point).Round(time.Second), describeEmptied(promoted.Emptied))
			}
			fmt.Fprintln(out, "remove cluster.standby and cluster.join from its configuration, and start it; further nodes then join it with empty data directories")
			return nil
		},
	}
	s.addLocationFlags(c.Flags())
	c.Flags().BoolVar(&incomplete, "incomplete", false, "promote a standby that was in the middle of a full copy, and accept the loss")
	return c
}

// describeEmptied returns a clause about the queues that a standby had not finished copying, or "".
func describeEmptied(queues []string) string {
	if len(queues) == 0 {
		return ""
	}
	return ", but these queues have lost messages, because the standby was copying them again: " + printable(strings.Join(queues, ", "))
}

// printStandbys prints a line for each standby.
func printStandbys(out io.Writer, standbys []adminapi.ClusterStandby) {
	for _, s := range standbys {
		state := "no recovery point"
		if s.Lag != nil {
			state = fmt.Sprintf("%.1f s behind", *s.Lag)
		}
		if !s.Up {
			state += ", down"
		} else if s.DiskFull {
			state += ", disk full"
		}
		fmt.Fprintf(out, "Standby %s: %s\n", printable(s.Name), state)
	}
}

// removeStandby removes the standby with the given name. If there is none, it returns errNoNode.
func (a *adminCommand) removeStandby(name string) error {
	var s adminapi.Cluster
	if err := a.call(a.ctx, http.MethodGet, clusterPath, nil, &s); err != nil {
		return err
	} else if !slices.ContainsFunc(s.Standbys, func(s adminapi.ClusterStandby) bool { return s.Name == name }) {
		return errNoNode
	} else if err := a.call(a.ctx, http.MethodDelete, clusterPath+"/standbys/"+url.PathEscape(name), nil, nil); err != nil {
		return err
	}
	return a.printResult(map[string]string{"removed_standby": name}, "removed standby %s", name)
}
