package accessfiles

import (
	"os"
	"path/filepath"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// Users returns the path of the password file. The argument keeps is true if the node has a data
// directory. Without a data directory, the result is "" unless access.users is set.
func Users(cfg *config.Config, keeps bool) string {
	if cfg.Access.Users != "" || !keeps {
		return cfg.Access.Users
	}
	if path := inDataDir(cfg, datadir.Users); path != "" {
		return path
	}
	return filepath.Join(cfg.Node.DataDir, datadir.Users)
}

// Rules returns the path of the ACL rules file, or "" if there is no such file. The argument keeps
// is true if the node has a data directory.
func Rules(cfg *config.Config, keeps bool) string {
	if cfg.Access.Rules != "" || !keeps {
		return cfg.Access.Rules
	}
	return inDataDir(cfg, datadir.Rules)
}

// inDataDir returns the path of the users or rules file in the data directory, or "" if there is
// none. Such a file exists after a restore from backup, or if the node has been in a cluster.
func inDataDir(cfg *config.Config, name string) string {
	for _, file := range datadir.FileNames(name) {
		path := filepath.Join(cfg.Node.DataDir, file)
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			return path
		}
	}
	return ""
}
