// Package session implements the protocol state machine for one MQTT 3.1.1 or 5.0 client. It holds
// the Session State (4.1) and the negotiated parameters of the current connection. The session only
// makes decisions; the caller, which is the broker, encodes and sends the packets.
//
// The package performs no I/O, starts no goroutines and reads no clock. Time is passed as an
// argument, in milliseconds. The time comes from one of two clocks. For Connect, Close, Expire,
// Ended and Restore, the caller uses a clock that pauses while the broker is unable to receive from
// clients. For all other methods, it uses the clock against which message expiry is measured.
//
// The caller guards each Session with a mutex. It must hold that mutex while it passes packets to
// the connection, so that they are sent in the order of the decisions. Only Load and Sender may be
// called without the mutex.
//
// The files in testdata/scenarios show example exchanges, packet by packet.
//
// # Connecting
//
// The caller assigns a client identifier if the client sent none, and looks up the session. The
// session is resumed if Clean Start is not set and the session has not Ended.
//
//	CONNECT                  run enhanced authentication first if requested (AuthExchange)
//	  already connected      Close(now, TakenOver); DISCONNECT 0x8E on the old connection
//	  Clean Start, or Ended  TakeShared; remove All from the router;
//	                         will = End(), publish it; s = New(limits, id)
//	  Connect(now, packet, resumed)
//	    error                send CONNACK with its code, close
//	    ConnectResult        send the CONNACK built by Fill; enforce KeepAlive
//	  Next until false       retransmissions first, then queued messages
//
// # Packets from the client
//
//	PUBLISH      in = Publish(packet); on error, send DISCONNECT with its code and close
//	             in.Refuse: Acknowledge(in.Ticket, PublishAck{Code: in.Refuse}, emit)
//	             in.Duplicate: Acknowledge(in.Ticket, PublishAck{}, emit)
//	             otherwise route it; now or later, Acknowledge(in.Ticket, result, emit)
//	PUBREL       send PUBCOMP with the code from Pubrel(id)
//	PUBACK,      Puback, Pubrec (send the PUBREL it returns) or Pubcomp;
//	PUBREC,      on error, send DISCONNECT and close; pass the SettledDelivery
//	PUBCOMP      to the message's source; then call Next until false
//	SUBSCRIBE    Subscribe for each filter; send SUBACK; update the router;
//	             send retained messages if WantsRetained
//	UNSUBSCRIBE  Unsubscribe for each filter; send UNSUBACK; update the router
//	AUTH         AuthExchange.Continue
//	DISCONNECT   Disconnect(packet); on error, send DISCONNECT with its code; then Close
//
// Only QoS 1 and 2 messages have a ticket. Call Acknowledge exactly once for each ticket, even if
// the connection has closed in the meantime.
//
// # Messages to the client
//
// Call Deliver for each message that matches a subscription, and act on the verdict:
//   - Send: encode the PUBLISH with Delivery.Head, omitting the topic if OmitTopic is set. It must
//     be sent, because a packet identifier and possibly a topic alias have been assigned.
//   - Queued: Next returns the message later.
//   - Held: call Release once the journal has been persisted.
//   - Dropped: record the Reason.
//
// When a blocked connection becomes ready again, call Next until it returns false.
//
// # Closing
//
//	connection closed  end = Close(now, cause); publish end.Will;
//	                   redistribute the messages from TakeShared(end.Ends)
//	  end.Ends         remove All from the router; End(); remove the client
//	  Due() is ok      at that time, unless the client has reconnected:
//	                   will, ends = Expire(now); publish will; if ends, proceed
//	                   as for end.Ends; otherwise call Due again
//
// # Message ownership
//
// The session holds a reference (message.Message.Keep) to each in-flight or queued message. It
// releases the reference exactly once: when the client acknowledges the message, when the message
// is dropped, or in End. TakeShared transfers the reference to the caller. The message returned by
// Next remains owned by the session.
//
// References of the form [MQTT-x.y.z-n] are statements of MQTT 5.0 unless marked 3.1.1.
//
// # Rejected
//
//   - A single Step(input) method that returns a list of effects. It would allocate a list for
//     every packet. Instead, each input has its own method, which returns a small value.
//   - A separate state machine for each protocol version. The versions differ only in a few
//     responses and limits, and every fix would have to be made twice.
package session
