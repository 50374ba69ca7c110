"""Runs revoq-local in a terminal, sends it SIGHUP, and then closes the terminal.

usage: terminal.py REVOQ_LOCAL DATA
"""

import os
import pty
import re
import signal
import socket
import sys
import time

program, data = sys.argv[1:]
pid, terminal = pty.fork()
if pid == 0:
    os.execv(program, [program, "--free-ports", "--data", data])

output = b""
while not re.search(rb"^context ", output, re.MULTILINE):
    output += os.read(terminal, 4096)
host, port = re.search(rb"^tls (.*):(\d+)", output, re.MULTILINE).groups()

os.kill(pid, signal.SIGHUP)
# A cluster that stops closes its listeners first.
time.sleep(1)
socket.create_connection((host.decode(), int(port))).close()

os.close(terminal)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
