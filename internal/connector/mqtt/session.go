package mqtt

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file reports what a remote broker does with the persistent sessions of a connector. A
// CONNACK with Session Present 0 does not prove that the session was lost. The broker ActiveMQ
// 5.17.2 always sends 0, and the broker aedes 1.2.0 sends 0 for a session without subscriptions.

// requestPersistentSession makes o ask for a session that never expires.
func requestPersistentSession(o *client.Options) {
	o.CleanStart = false
	o.Properties.SessionExpiry, o.Properties.Has = math.MaxUint32, o.Properties.Has.With(mqtt.PropSessionExpiry)
}

// warnAboutExpiry logs a warning if the remote broker has shortened the session's expiry interval.
// The warning is repeated only if the granted interval changes.
func (c *connector) warnAboutExpiry(conn *brokerConnection) {
	if conn.grantedExpiry >= 0 && c.broker.warnedExpiry.Swap(conn.grantedExpiry+1) != conn.grantedExpiry+1 {
		c.Log.Warn("remote broker shortened the session expiry interval; a longer outage ends the session and can lose or duplicate messages",
			"connector", c.Name, "at", c.Address(), "granted", time.Duration(conn.grantedExpiry)*time.Second)
	}
}

// reportMissingSession counts and logs that the remote broker did not resume an existing session.
func (c *connector) reportMissingSession(consequence string) {
	c.SessionsLost.Add(1)
	c.Log.Warn("remote broker reports no session for the connector; "+consequence,
		"connector", c.Name, "at", c.Address(), "detail", "the remote broker either discarded the session or never sets the Session Present flag")
}

// trySession checks whether the remote broker keeps a persistent session, and returns a description
// of any shortcoming. It deletes the session afterward.
func (c *connector) trySession(ctx context.Context) (findings string) {
	for attempt := range 2 {
		o := client.Options{ClientID: c.probeID()}
		requestPersistentSession(&o)
		conn, err := c.dial(ctx, &o)
		if err != nil {
			findings = fmt.Sprintf("; the test connection with a persistent session failed: %v", err)
			break
		}
		conn.disconnect()
		if attempt == 0 && conn.grantedExpiry >= 0 {
			findings = fmt.Sprintf("; the broker expires sessions after %v, so a longer outage can lose or duplicate messages", time.Duration(conn.grantedExpiry)*time.Second)
		} else if attempt == 1 && !conn.resumed {
			findings += "; the broker did not set Session Present when the test client reconnected, so a reconnect may lose or duplicate messages"
		}
	}
	if conn, err := c.dial(ctx, &client.Options{ClientID: c.probeID(), CleanStart: true}); err == nil {
		conn.disconnect()
	}
	return findings
}

// probeID returns the client ID of test connections, which never touch the connector's sessions.
func (c *connector) probeID() string { return c.SeparateReceiverID() + "-try" }
