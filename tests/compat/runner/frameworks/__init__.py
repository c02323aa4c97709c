"""The scenarios of the suite `frameworks`. librdkafka writes their input and reads the output."""
