package node

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// Check reports all problems in cfg and in the files that it names, joined into one error, or nil
// if there are none. It changes nothing. Addresses and a data directory that are in use do not
// count as problems, so Check can run next to a live node.
func Check(cfg *config.Config) error { return checkStart(cfg, true) }

// CheckStart is like Check, but omits the problems that need not prevent a start. Those are the
// missing secrets and files of features and, if cluster.address is set, errors in the cluster
// settings.
func CheckStart(cfg *config.Config) error { return checkStart(cfg, false) }

func checkStart(cfg *config.Config, isStrict bool) error {
	if err := cfg.Validate(); err != nil && isStrict {
		return err
	}
	own, err := checkOwn(cfg, true)
	errs := []error{err}
	if cfg = cfg.Completed(); isStrict {
		errs = append(errs, checkChange(nil, cfg.Document(), cfg))
	}
	if own != nil {
		errs = append(errs, checkOwnUpgrade(own, !isStrict), predictOmissions(own))
	}
	if isStrict && own != nil {
		errs = append(errs, own.Problem())
	}
	for _, err := range probeResources(cfg) {
		if !isInUse(err) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Warnings describes the settings in cfg that are valid but probably unintended.
func Warnings(cfg *config.Config) (all []string) {
	own, err := configuration.ReadOwn(cfg, true, nil)
	if err != nil {
		return nil // Check reports it
	}
	// Determine whether any authentication method is configured. Assume so on a node that has run
	// before or joins a cluster, because the API may have created users.
	a := &cfg.Access
	_, err = os.Stat(filepath.Join(cfg.Node.DataDir, datadir.FormatFile))
	knows := err == nil || own.Files[configuration.UsersKey].Name != "" || a.JWT.Secret != "" || a.JWT.Keys+a.HTTP.URL != "" || a.CertificateUser != "none" || cfg.Cluster.Address != ""
	if set, err := parseRules(own.Files[configuration.RulesKey]); err == nil && set != nil && !knows && set.FirstUserRule() != "" {
		all = append(all, fmt.Sprintf(noUsersWarning, set.FirstUserRule()))
	}
	return all
}

// noUsersWarning is the format of the warning for an ACL rule that names users or groups when no
// authentication method is configured.
const noUsersWarning = "access.rules: the rule at %s applies to users or groups, but no authentication method is configured; add a user (`millrace user add NAME`, or access.users), or set access.jwt, access.http or access.certificate_user"

// isInUse reports whether err means that another process holds an address or the data directory.
func isInUse(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, vfs.ErrLocked)
}

// collectInUseErrors expands a startup error. If err means that an address or the data directory is
// in use, it returns errors for all resources that are in use, so that the operator can fix them in
// one attempt. Otherwise it returns err.
func collectInUseErrors(cfg *config.Config, err error) error {
	if !isInUse(err) {
		return err
	}
	var all []error
	for _, err := range probeResources(cfg) {
		if isInUse(err) {
			all = append(all, err)
		}
	}
	if len(all) == 0 { // the other process has released them
		return err
	}
	return errors.Join(all...)
}

// probeResources briefly opens each configured address and the data directory, and returns an error
// for each one that is unavailable.
func probeResources(cfg *config.Config) (errs []error) {
	try := func(key string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", key, err))
		}
	}
	for _, name := range cfg.ListenerNames() {
		l := cfg.Listeners[name]
		try("listeners."+name+".address", probeAddress(l.Type, l.Address))
	}
	if cfg.Admin.Address != "" {
		try("admin.address", probeAddress(config.TypeMQTT, cfg.Admin.Address))
	}
	try("node.data_dir", storage.WithRecoveryHint(probeDataDir(cfg.Node.DataDir)))
	return errs
}

// checkOwn verifies that a node's own settings are consistent and that its listeners' files are
// usable, and returns them. Start calls it before opening anything.
func checkOwn(cfg *config.Config, hasDataDir bool) (*configuration.Own, error) {
	own, err := configuration.ReadOwn(cfg, hasDataDir, nil)
	if _, nodeErr := cfg.ValidateByScope(); nodeErr != nil {
		return nil, err
	}
	cfg = cfg.Completed()
	errs := []error{err}
	for _, name := range cfg.ListenerNames() {
		l := cfg.Listeners[name]
		if err := listenerOptions(name, &l, &cfg.Network).Check(); err != nil {
			errs = append(errs, fmt.Errorf("listeners.%s: %w", name, err))
		}
	}
	return own, errors.Join(errs...)
}

// checkClusterSettings makes the checks of the cluster settings that config.Config.Validate cannot
// make. See findUnavailable for their files.
func checkClusterSettings(cfg *config.Config) error {
	errs := []error{loginOptions(cfg).Check()}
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

// probeAddress checks that a TCP address is available by listening on it briefly. For a Unix
// socket, it checks that the path is unused or a socket, and that its directory is writable.
func probeAddress(kind config.ListenerType, address string) error {
	if kind == config.TypeUnix {
		if info, err := os.Lstat(address); err == nil && info.Mode()&os.ModeSocket == 0 {
			return fmt.Errorf("%s already exists and is not a Unix socket", address)
		}
		return checkWritable(filepath.Dir(address))
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	return l.Close()
}

// probeDataDir returns an error unless dir is a usable data directory or can be created.
func probeDataDir(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, datadir.FormatFile)); err == nil {
		d, err := datadir.OpenReadOnly(vfs.OS{}, dir)
		if err != nil {
			return err
		}
		return errors.Join(checkWritable(dir), d.Close())
	}
	for { // find the nearest existing ancestor
		_, err := os.Stat(dir)
		if up := filepath.Dir(dir); errors.Is(err, os.ErrNotExist) && up != dir {
			dir = up
			continue
		}
		return checkWritable(dir)
	}
}

// checkWritable returns an error if a file cannot be created in dir.
func checkWritable(dir string) error {
	f, err := os.CreateTemp(dir, ".millrace-check-")
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}
