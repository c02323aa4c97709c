mod cancelling;
