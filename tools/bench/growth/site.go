package main

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/mqtt"
)

const (
	adminToken = "the token of the growth benchmark"
	// There is one tenant, quota, queue, group, ban and API key for each devicesPerObject devices.
	devicesPerObject = 20
)

// site is a cluster of three processes and of a node in this one.
type site struct {
	*chaos.Cluster
	embedded       *millrace.Node
	embeddedConfig *millrace.Config
	dir            string
	pids           []int
	devices, runs  int
}

func startSite(ctx context.Context, binary string) (_ *site, err error) {
	s := &site{pids: []int{os.Getpid()}, embeddedConfig: millrace.Defaults()}
	settings := []string{"admin.token=" + adminToken, "access.anonymous=true"}
	if s.Cluster, err = chaos.StartCluster(ctx, chaos.ClusterOptions{Program: binary, Nodes: 3, Settings: settings}); err != nil {
		return nil, err
	}
	s.dir = filepath.Dir(s.Nodes[0].Dir)
	cfg := s.embeddedConfig
	for _, n := range s.Nodes {
		s.pids, cfg.Cluster.Join = append(s.pids, n.PID()), append(cfg.Cluster.Join, n.Link)
	}
	ports, err := chaos.FreePorts(1)
	if err == nil {
		cfg.Node.Name, cfg.Node.DataDir, cfg.Cluster.Address = "embedded", filepath.Join(s.dir, "embedded"), fmt.Sprint("127.0.0.1:", ports[0])
		cfg.Listeners, cfg.Admin.Address = nil, ""
		s.embedded, err = millrace.Start(ctx, cfg, slog.New(slog.DiscardHandler))
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *site) close() {
	_ = s.embedded.Stop(context.Background()) // its data is about to be removed
	_ = s.Close()
}

// fill adds devices and other objects until the cluster has the given number of devices.
func (s *site) fill(ctx context.Context, devices int) error {
	if err := s.configure(ctx, devices); err != nil {
		return err
	}
	var users strings.Builder
	for i := s.devices; i < devices; i++ {
		fmt.Fprintf(&users, "u-%d,t-%d\n", i, i/devicesPerObject)
	}
	if err := s.request(ctx, "POST", "user-import?generate=true", "username,tenant\n"+strings.ReplaceAll(users.String(), ",t-0\n", ",-\n"), io.Discard); err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(32)
	for i := s.devices; i < devices; i++ {
		group.Go(func() error { return s.addDevice(ctx, i) })
	}
	s.devices = devices
	return group.Wait()
}

// configure stores a rule for each device, a quota for each tenant, and a connector.
func (s *site) configure(ctx context.Context, devices int) error {
	var rules strings.Builder
	rules.WriteString("rules:\n  - {anonymous: true, allow: all}\n")
	set := map[string]string{"access.rules": "rules.yaml", "connectors.route.url": "local://", "connectors.route.out": "in/+ -> out/+"}
	for i := range devices {
		fmt.Fprintf(&rules, "  - {clients: [d-%d], allow: publish, topics: [data/d-%[1]d]}\n", i)
		if i%devicesPerObject == 0 {
			quota := fmt.Sprint("quotas.t-", i/devicesPerObject)
			set[quota+".tenants"], set[quota+".tenant.max_connections"] = fmt.Sprint("t-", i/devicesPerObject), "100"
		}
	}
	body, err := json.Marshal(map[string]any{"rules": rules.String(), "set": set, "confirm": true, "confirm_risks": true})
	if err != nil {
		return err
	}
	return s.request(ctx, "POST", "config", string(body), io.Discard)
}

func (s *site) addDevice(ctx context.Context, number int) error {
	id := fmt.Sprint("d-", number)
	err := s.leaveSession(ctx, id, "commands/"+id, &mqtt.Publish{Topic: []byte("data/" + id), Payload: []byte("21.5"), QoS: 1, Retain: true})
	if number%devicesPerObject == 0 {
		for _, step := range [...]string{
			`POST queues {"name": "q-%d"}`, `POST keys/k-%d {"role": "viewer"}`, `PUT bans/client/b-%d {}`, `session w-%d $share/g-%[1]d/jobs`,
		} {
			err = errors.Join(err, s.runStep(ctx, fmt.Sprintf(step, number/devicesPerObject), new(cost)))
		}
	}
	return err
}
