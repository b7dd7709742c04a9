"""A placed service of TestFaults. It reports that it runs, and waits until each report is recorded."""
import json, os, socket, sys, time

event = json.dumps({"kind": "service", "object": sys.argv[1], "text": os.environ["INVOCATION_ID"]}).encode() + b"\n"
while True:
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect("/run/faults.sock")
            while connection.send(event) and connection.recv(4096):
                time.sleep(0.05)
    except OSError:  # the test has yet to listen on a node that has just booted
        time.sleep(0.05)
