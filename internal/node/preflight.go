package node

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"github.com/millrace-mq/millrace/internal/accessfiles"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/storage"
	"github.com/millrace-mq/millrace/internal/vfs"
)

// Check says for what a node would refuse to start with cfg: all of it at once, without changing
// anything. A node that runs with the same addresses and the same folder is no reason. The error is
// nil, or joins what is wrong.
func Check(cfg *config.Config) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	errs := []error{checkSettings(cfg)}
	for _, err := range tryPlaces(cfg.Completed()) {
		if !taken(err) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Warnings says what a node would accept in cfg, although it can hardly be meant.
func Warnings(cfg *config.Config) (all []string) {
	cfg = cfg.Completed()
	a := &cfg.Access
	_, err := os.Stat(accessfiles.Users(cfg, true))
	// whose users may be elsewhere
	knows := err == nil || a.JWT.Secret+a.JWT.Keys+a.HTTP.URL != "" || a.CertificateUser != "none" || cfg.Cluster.Address != ""
	if set, err := readRules(cfg, true, nil); err == nil && set != nil && !knows && set.Named() != "" {
		all = append(all, fmt.Sprintf(vainRule, set.Named()))
	}
	return all
}

// vainRule is what to say about a rule for users where there are none.
const vainRule = "access.rules: %s is for users or groups, and no client can be one: there are no users (`millrace user add NAME`, or access.users), and none of access.jwt, access.http and access.certificate_user is set"

// taken tells whether an error is that another process has an address or the folder.
func taken(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, vfs.ErrLocked)
}

// allTaken is the error of a start, and if it is that another process has something, all that
// others have: whoever changes one setting after the other starts in vain each time.
func allTaken(cfg *config.Config, err error) error {
	if !taken(err) {
		return err
	}
	var all []error
	for _, err := range tryPlaces(cfg) {
		if taken(err) {
			all = append(all, err)
		}
	}
	if len(all) == 0 { // given up meanwhile
		return err
	}
	return errors.Join(all...)
}

// tryPlaces looks whether a node could have its addresses and its folder, for a moment.
func tryPlaces(cfg *config.Config) (errs []error) {
	try := func(key string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", key, err))
		}
	}
	for _, name := range cfg.ListenerNames() {
		l := cfg.Listeners[name]
		try("listeners."+name+".address", tryAddress(l.Type, l.Address))
	}
	if cfg.Admin.Address != "" {
		try("admin.address", tryAddress(config.TypeMQTT, cfg.Admin.Address))
	}
	try("node.data_dir", storage.Explained(tryFolder(cfg.Node.DataDir)))
	return errs
}

// checkSettings is what Start asks before it opens anything: whether the settings fit together, and
// the files that they name can be used.
func checkSettings(cfg *config.Config) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	cfg = cfg.Completed()
	var errs []error
	for _, name := range cfg.ListenerNames() {
		l := cfg.Listeners[name]
		if err := listenerOptions(name, &l, &cfg.Network).Check(); err != nil {
			errs = append(errs, fmt.Errorf("listeners.%s: %w", name, err))
		}
	}
	if err := loginOptions(cfg, true).Check(); err != nil {
		errs = append(errs, fmt.Errorf("access: %w", err))
	}
	if _, err := readRules(cfg, true, nil); err != nil {
		errs = append(errs, err)
	}
	queue := func(key string, q *config.Queue) {
		s := catalog.QueueSettings{Queue: *q}
		if err := s.Check(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", key, err))
		}
	}
	queue("queues.defaults", &cfg.Queues.Defaults)
	for name, q := range cfg.Queues.Declared {
		queue("queues.declared."+name, &q)
		if err := catalog.CheckName(name); err != nil {
			errs = append(errs, fmt.Errorf("queues.declared.%s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

// tryAddress listens for a moment. Of a unix socket it looks at the folder.
func tryAddress(kind config.ListenerType, address string) error {
	if kind == config.TypeUnix {
		if info, err := os.Lstat(address); err == nil && info.Mode()&os.ModeSocket == 0 {
			return fmt.Errorf("%s exists and is no socket", address)
		}
		return writable(filepath.Dir(address))
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	return l.Close()
}

// tryFolder tells whether a node could go on with the data in dir, or make the folder.
func tryFolder(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, datadir.FormatFile)); err == nil {
		d, _, err := datadir.Look(vfs.OS{}, dir)
		if err != nil {
			return err
		}
		return errors.Join(writable(dir), d.Close())
	}
	for { // the nearest folder that there is
		_, err := os.Stat(dir)
		if up := filepath.Dir(dir); errors.Is(err, os.ErrNotExist) && up != dir {
			dir = up
			continue
		}
		return writable(dir)
	}
}

// writable tells whether a file can be made in dir.
func writable(dir string) error {
	f, err := os.CreateTemp(dir, ".millrace-check-")
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}
