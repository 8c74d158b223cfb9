package netpoll

// This file has the connection operations that differ between back ends. Callers must hold Conn.mu.

// updateInterest updates the connection's epoll event mask to match its flags.
func (c *Conn) updateInterest() {
	if c.fd >= 0 {
		sysWatch(c)
	} // the portable back end checks flagHeld after each read instead
}

// closeWrite shuts down the write side of the connection.
func (c *Conn) closeWrite() {
	if c.flags.Load()&flagPortable != 0 {
		c.ext.std.closeWrite()
	} else if c.fd >= 0 {
		sysShut(c.fd)
	}
}

// disconnect closes the underlying socket or mux stream.
func (c *Conn) disconnect() {
	if c.flags.Load()&flagPortable != 0 {
		c.ext.std.close()
	} else if c.ext != nil && c.ext.stream != nil {
		c.ext.stream.close()
	} else if fd := c.fd; fd >= 0 {
		c.loop.poller.table.clear(fd)
		c.fd = -1
		sysClose(fd)
	}
}
