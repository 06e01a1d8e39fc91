"""The parts of the client managers for Socket.IO. They do not import python-socketio.

messages   packs the messages between servers, and checks those that arrive; pure
link       sends and listens for one process, and logs what fails
"""
