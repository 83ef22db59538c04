"""What a key costs on disks, on links and in the backup."""
