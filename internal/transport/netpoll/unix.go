package netpoll

import (
	"context"
	"fmt"
	"net"
	"os"
	"time"
)

// removeStale removes a Unix socket file left behind by a server that is no longer running. It
// returns an error if the path is not a socket or a server is still listening on it.
func removeStale(path string) error {
	info, err := os.Lstat(path)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}
	if info.Mode()&os.ModeSocket == 0 {
		return fmt.Errorf("%s already exists and is not a Unix socket", path)
	}
	if conn, err := net.DialTimeout("unix", path, time.Second); err == nil {
		conn.Close()
		return fmt.Errorf("another server is already listening on %s", path)
	}
	return os.Remove(path)
}

// openPortable opens a listening socket with package net.
func openPortable(cfg ListenConfig) (net.Listener, error) {
	if cfg.Network != "unix" {
		return net.Listen(cfg.Network, cfg.Address)
	}
	if err := removeStale(cfg.Address); err != nil {
		return nil, err
	}
	lc := net.ListenConfig{Control: controlMode(cfg.UnixMode)}
	ln, err := lc.Listen(context.Background(), "unix", cfg.Address)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(cfg.Address, cfg.UnixMode); err != nil {
		ln.Close()
		return nil, err
	}
	return ln, nil
}
