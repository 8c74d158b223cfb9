package kafka

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"math"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// localBroker is the connection on which a consumer publishes. One goroutine uses it.
type localBroker struct {
	conn                          net.Conn
	r                             *bufio.Reader
	timeout                       time.Duration // of a write
	receiveMaximum, maxPacketSize int
}

func (c *connector) dialLocal(ctx context.Context) (*localBroker, error) {
	conn, r, ack, err := client.Open(ctx, c.InboundOptions("", true))
	if err != nil {
		return nil, fmt.Errorf("local broker: %w", err)
	}
	p := &ack.Properties
	return &localBroker{conn, r, c.Settings.Timeout, int(cmp.Or(p.ReceiveMaximum, math.MaxUint16)), int(cmp.Or(p.MaximumPacketSize, 1<<30))}, nil
}

func (b *localBroker) write(packets []byte) error {
	if len(packets) == 0 {
		return nil
	}
	_ = b.conn.SetWriteDeadline(time.Now().Add(b.timeout)) // a closed connection fails the write
	_, err := b.conn.Write(packets)
	return err
}

func (b *localBroker) disconnect() {
	b.timeout = time.Second
	_ = b.write(new(mqtt.Disconnect).Append(nil, mqtt.V5)) // the connection may already be broken
	_ = b.conn.Close()
}

// waitForAck waits for the acknowledgement of one message. It returns a *driver.RefusalError if the
// broker would reject that message again.
func (b *localBroker) waitForAck() error {
	head, body, err := mqtt.ReadPacket(b.r, 0)
	if err != nil {
		return fmt.Errorf("local broker: %w", err)
	}
	if head.Type == mqtt.DISCONNECT {
		why := new(client.DisconnectError)
		if err := why.Disconnect.Decode(mqtt.V5, head.Flags, body); err != nil {
			return err
		} else if driver.IsPermanentRejection(why.Disconnect.Code) {
			return &driver.RefusalError{Err: why}
		}
		return why
	} else if head.Type != mqtt.PUBACK {
		return fmt.Errorf("the local broker sent an unexpected %s packet", head.Type)
	}
	ack := mqtt.Ack{Type: mqtt.PUBACK}
	if err := ack.Decode(mqtt.V5, head.Flags, body); err != nil || !ack.Code.IsError() {
		return err
	}
	why := &client.PublishError{Code: ack.Code, Properties: ack.Properties}
	if driver.IsPermanentRejection(ack.Code) || message.IsRejectedFinally(&ack) {
		return &driver.RefusalError{Err: why}
	}
	return fmt.Errorf("the local broker is not accepting messages: %w", why)
}
