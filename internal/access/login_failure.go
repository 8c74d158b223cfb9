package access

import (
	"log/slog"
	"net"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// LogFailedLogin logs a failed authentication. Tools such as fail2ban parse the record, so its
// message and the order of its fields must not change. The address precedes all values that the
// client chose.
func LogFailedLogin(log *slog.Logger, from net.Addr, listener, clientID, user, detail string) {
	address := ""
	if ip := fairshare.AddressOf(from); ip.IsValid() {
		address = ip.String()
	}
	log.Info("authentication failed", "address", address, "listener", listener, "client", clientID, "user", user, "detail", detail)
}
